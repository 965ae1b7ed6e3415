import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.HttpURLConnection;
import java.net.InetSocketAddress;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.util.UUID;
import java.util.concurrent.Executors;
import java.util.regex.Pattern;

/** An A2A agent that asks a model, pays at a shop and asks again. It knows nothing of the sidecar. */
public class Agent {
    static final HttpClient CLIENT = HttpClient.newHttpClient();

    public static void main(String[] arguments) throws IOException {
        var server = HttpServer.create(new InetSocketAddress("127.0.0.1", Integer.parseInt(arguments[0])), 0);
        server.createContext("/.well-known/agent-card.json", exchange -> answer(exchange, """
            {"name": "java", "description": "Pays.", "version": "1", "capabilities": {}, "skills": [],
             "defaultInputModes": ["text/plain"], "defaultOutputModes": ["text/plain"], "supportedInterfaces":
             [{"url": "http://127.0.0.1:%s/rpc", "protocolBinding": "JSONRPC", "protocolVersion": "1.0"}]}
            """.formatted(arguments[0])));
        server.createContext("/rpc", Agent::serve);
        server.setExecutor(Executors.newCachedThreadPool());
        server.start();
    }

    static void serve(HttpExchange exchange) throws IOException {
        String request = new String(exchange.getRequestBody().readAllBytes());
        String outcome = "\"error\": {\"code\": -32001, \"message\": \"no such task\"}";
        if (request.contains("\"SendMessage\"")) {
            String plan = ask(member(request, "text"));
            String text = ask(plan + " " + pay());
            outcome = """
                "result": {"task": {"id": "%s", "contextId": "%s", "status": {"state": "TASK_STATE_COMPLETED"},
                 "artifacts": [{"artifactId": "answer", "parts": [{"text": "%s"}]}]}}
                """.formatted(UUID.randomUUID(), member(request, "contextId"), text);
        }
        var id = Pattern.compile("\"id\": ?(\\d+|\"[^\"]*\")").matcher(request).results().findFirst().get().group(1);
        answer(exchange, "{\"jsonrpc\": \"2.0\", \"id\": %s, %s}".formatted(id, outcome));
    }

    static String ask(String prompt) throws IOException {
        String body = "{\"model\": \"gpt-4o\", \"messages\": [{\"role\": \"user\", \"content\": \"" + prompt + "\"}]}";
        var request = HttpRequest.newBuilder(URI.create(System.getenv("OPENAI_BASE_URL") + "/chat/completions"))
            .header("Content-Type", "application/json").POST(HttpRequest.BodyPublishers.ofString(body)).build();
        try {
            return member(CLIENT.send(request, HttpResponse.BodyHandlers.ofString()).body(), "content");
        } catch (InterruptedException error) {
            throw new IOException(error);
        }
    }

    static String pay() throws IOException {
        var connection = (HttpURLConnection) URI.create(System.getenv("SHOP") + "/pay").toURL().openConnection();
        connection.setDoOutput(true);
        connection.setRequestProperty("Content-Type", "application/json");
        connection.getOutputStream().write("{\"amount\": 5}".getBytes());
        return member(new String(connection.getInputStream().readAllBytes()), "receipt");
    }

    static String member(String json, String name) {
        var found = Pattern.compile("\"" + name + "\": ?\"([^\"]*)\"").matcher(json);
        return found.find() ? found.group(1) : "none";
    }

    static void answer(HttpExchange exchange, String json) throws IOException {
        exchange.getResponseHeaders().set("Content-Type", "application/json");
        exchange.sendResponseHeaders(200, json.getBytes().length);
        try (var body = exchange.getResponseBody()) {
            body.write(json.getBytes());
        }
    }
}
