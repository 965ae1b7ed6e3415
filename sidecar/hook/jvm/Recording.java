package dhp.sidecar;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.net.InetSocketAddress;
import java.net.Proxy;
import java.net.ProxySelector;
import java.net.Socket;
import java.net.SocketAddress;
import java.net.URI;
import java.net.URLEncoder;
import java.nio.charset.StandardCharsets;
import java.security.GeneralSecurityException;
import java.util.Base64;
import java.util.Collections;
import java.util.List;
import java.util.Locale;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * A Java agent that leads the JVM's default proxy selector to the recording proxy.
 *
 * <p>It changes no class and no system property. Before each call it tells the sidecar which proxy and CAs the JVM
 * would have used alone, and the sidecar answers whether it takes the call. See sidecar/recorder/proxy/startup/jvm.py.
 */
public final class Recording extends ProxySelector {
    private static final Pattern ROUTE = Pattern.compile("/~(https?)/([^/]+)");
    private static final List<Proxy> DIRECT = Collections.singletonList(Proxy.NO_PROXY);
    private static final int ANSWER_WITHIN_MS = 60_000;

    private final ProxySelector users = ProxySelector.getDefault();
    private final URI proxy = URI.create(System.getenv("DHP_PROXY"));
    private final InetSocketAddress address = new InetSocketAddress(proxy.getHost(), proxy.getPort());
    private final Trust trust = new Trust(this, System.getenv("DHP_PROXY_CA"));

    /** Runs before the program. An exception would end the JVM, so without a sidecar's variables it does nothing. */
    public static void premain(String arguments) {
        try {
            if (System.getenv("DHP_PROXY") != null && !(ProxySelector.getDefault() instanceof Recording)) {
                Recording recording = new Recording();
                recording.trust.install();
                ProxySelector.setDefault(recording);
            }
        } catch (RuntimeException | LinkageError error) {
            System.err.println("dhp-sidecar: this JVM's calls are not recorded: " + error.getClass().getName());
        }
    }

    @Override
    public List<Proxy> select(URI uri) {
        List<Proxy> own = usersChoice(uri);
        if (!"http".equalsIgnoreCase(uri.getScheme()) && !"https".equalsIgnoreCase(uri.getScheme())) {
            return own;
        }
        if (proxy.getHost().equals(uri.getHost()) && proxy.getPort() == uri.getPort()) {
            Matcher route = ROUTE.matcher(String.valueOf(uri.getRawPath()));
            if (route.find()) { // a provider's variable, which the sidecar has pointed at itself
                URI server = URI.create(route.group(1) + "://" + route.group(2));
                announce(server, usersChoice(server));
            }
            return DIRECT;
        }
        boolean isTaken = announce(uri, own);
        return isTaken ? Collections.singletonList(new Proxy(Proxy.Type.HTTP, address)) : own;
    }

    @Override
    public void connectFailed(URI uri, SocketAddress failed, IOException error) {
        if (users != null && !address.equals(failed)) {
            users.connectFailed(uri, failed, error);
        }
    }

    private List<Proxy> usersChoice(URI uri) {
        return users == null ? DIRECT : users.select(uri);
    }

    /** Returns HOST:PORT. URI has no host for a name with an underscore. */
    private static String serverOf(URI uri) {
        String server = String.valueOf(uri.getRawAuthority()).replaceFirst(".*@", "").replaceFirst("\\.?(:|$)", "$1");
        return server.matches(".*:\\d+") ? server : server + ("https".equalsIgnoreCase(uri.getScheme()) ? ":443" : ":80");
    }

    /** Returns whether a call goes to the proxy. Without an answer it does, so that it fails and is not unrecorded. */
    private boolean announce(URI uri, List<Proxy> own) {
        String scheme = uri.getScheme().toLowerCase(Locale.ROOT);
        try {
            String query = "scheme=" + scheme + "&server=" + encoded(serverOf(uri));
            query += "&proxy=" + encoded(own.isEmpty() ? "" : urlOf(own.get(0), scheme));
            String cas = "";
            try {
                cas = scheme.equals("https") ? trust.defaultCas() : "";
            } catch (GeneralSecurityException error) {
                query += "&own_trust=1";
            }
            return post("/.dhp/jvm/call?" + query, cas) != 204;
        } catch (IOException error) {
            return true;
        }
    }

    private static String urlOf(Proxy own, String scheme) throws IOException {
        if (own.type() == Proxy.Type.DIRECT) {
            return "";
        }
        InetSocketAddress place = (InetSocketAddress) own.address();
        String host = place.getHostString();
        String user = System.getProperty(scheme + ".proxyUser");
        String password = System.getProperty(scheme + ".proxyPassword", "");
        return (own.type() == Proxy.Type.HTTP ? "http://" : "socks://")
            + (user == null ? "" : encoded(user) + ":" + encoded(password) + "@")
            + (host.contains(":") && !host.startsWith("[") ? "[" + host + "]" : host) + ":" + place.getPort();
    }

    static String encoded(String text) throws IOException {
        return URLEncoder.encode(text, "UTF-8").replace("+", "%20");
    }

    /** Returns the status of a request to the sidecar. The JDK's clients would come back to this selector. */
    int post(String target, String body) throws IOException {
        byte[] secret = proxy.getUserInfo().getBytes(StandardCharsets.US_ASCII);
        String request = "POST " + target + " HTTP/1.1\r\nHost: " + proxy.getHost() + ":" + proxy.getPort()
            + "\r\nProxy-Authorization: Basic " + Base64.getEncoder().encodeToString(secret)
            + "\r\nContent-Length: " + body.length() + "\r\n\r\n" + body;
        try (Socket socket = new Socket(Proxy.NO_PROXY)) {
            socket.connect(address, ANSWER_WITHIN_MS);
            socket.setSoTimeout(ANSWER_WITHIN_MS);
            socket.getOutputStream().write(request.getBytes(StandardCharsets.US_ASCII));
            InputStreamReader answer = new InputStreamReader(socket.getInputStream(), StandardCharsets.ISO_8859_1);
            String line = new BufferedReader(answer).readLine();
            if (line == null || !line.matches("HTTP/1\\.1 \\d{3}.*")) {
                throw new IOException("dhp-sidecar has not answered");
            }
            return Integer.parseInt(line.substring(9, 12));
        }
    }
}
