import java.io.FileInputStream;
import java.net.HttpURLConnection;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.security.KeyStore;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;

/** Posts to each CLIENT=URL, and prints the answer or "failed". A URL may be $VARIABLE; set=NAME=VALUE sets a property. */
public class Fetch {
    public static void main(String[] arguments) {
        for (String each : arguments) {
            String[] parts = each.split("=", 2);
            if (parts[0].equals("set")) {
                System.setProperty(parts[1].split("=")[0], parts[1].split("=")[1]);
                continue;
            }
            try {
                String url = parts[1].startsWith("$") ? System.getenv(parts[1].substring(1)) : parts[1];
                System.out.println(post(parts[0], URI.create(url)));
            } catch (Exception error) {
                System.out.println("failed");
                System.err.println(error);
            }
        }
    }

    static String post(String kind, URI uri) throws Exception {
        if (kind.equals("connection")) {
            var connection = (HttpURLConnection) uri.toURL().openConnection();
            connection.setDoOutput(true);
            connection.getOutputStream().write("{}".getBytes());
            return new String(connection.getInputStream().readAllBytes());
        }
        var client = HttpClient.newBuilder();
        if (!kind.equals("client")) { // the path of this client's own trust store
            var store = KeyStore.getInstance("PKCS12");
            store.load(new FileInputStream(kind), "password".toCharArray());
            var factory = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
            factory.init(store);
            var context = SSLContext.getInstance("TLS");
            context.init(null, factory.getTrustManagers(), null);
            client.sslContext(context);
        }
        var request = HttpRequest.newBuilder(uri).POST(HttpRequest.BodyPublishers.ofString("{}")).build();
        return client.build().send(request, HttpResponse.BodyHandlers.ofString()).body();
    }
}
