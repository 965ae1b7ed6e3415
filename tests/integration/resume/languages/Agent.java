import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.UUID;
import java.util.concurrent.Executors;
import java.util.regex.Pattern;

/** An A2A agent with a tool loop. Its arguments are those of application.py. It passes no header on. */
public class Agent {
    static final HttpClient CLIENT = HttpClient.newHttpClient();
    static int mailPort;
    static Socket mailer;

    public static void main(String[] arguments) throws IOException {
        mailPort = Integer.parseInt(find(arguments[1], "\"mail\": (\\d+)"));
        String note = "{\"what\": \"start\", \"pid\": %d}\n".formatted(ProcessHandle.current().pid());
        Files.writeString(Path.of(arguments[0], "notes.log"), note, StandardOpenOption.CREATE, StandardOpenOption.APPEND);
        var server = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        server.createContext("/.well-known/agent-card.json", exchange -> answer(exchange, """
            {"name": "java", "description": "Mails.", "version": "1", "capabilities": {}, "skills": [],
             "defaultInputModes": ["text/plain"], "defaultOutputModes": ["text/plain"], "supportedInterfaces":
             [{"url": "http://127.0.0.1:%d/rpc", "protocolBinding": "JSONRPC", "protocolVersion": "1.0"}]}
            """.formatted(server.getAddress().getPort())));
        server.createContext("/rpc", Agent::serve);
        server.setExecutor(Executors.newCachedThreadPool());
        server.start();
    }

    static void serve(HttpExchange exchange) throws IOException {
        String request = new String(exchange.getRequestBody().readAllBytes());
        String outcome = "\"error\": {\"code\": -32001, \"message\": \"no such task\"}";
        if (request.contains("\"SendMessage\"")) {
            outcome = """
                "result": {"task": {"id": "%s", "contextId": "%s", "status": {"state": "TASK_STATE_COMPLETED",
                 "message": {"messageId": "answer", "role": "ROLE_AGENT", "parts": [{"text": "%s"}]}}}}
                """.formatted(UUID.randomUUID(), member(request, "contextId"), loop(member(request, "text")));
        }
        answer(exchange, "{\"jsonrpc\": \"2.0\", \"id\": %s, %s}".formatted(find(request, "\"id\": ?(\\d+|\"[^\"]*\")"), outcome));
    }

    static String loop(String text) throws IOException {
        String messages = "{\"role\": \"user\", \"content\": \"%s\"}".formatted(text);
        while (true) {
            String answer = ask(messages), calls = find(answer, "\"tool_calls\": ?(\\[.*?\\}\\])");
            if (calls == null) {
                return member(answer, "content");
            }
            String what = find(member(calls, "arguments"), "what\\W+(\\w+)");
            mail(what);
            messages += """
                , {"role": "assistant", "tool_calls": %s}, {"role": "tool", "tool_call_id": "%s", "content": "mail %s"}
                """.formatted(calls, member(calls, "id"), what);
        }
    }

    /** The connection stays open, as a database driver's does. */
    static synchronized void mail(String what) throws IOException {
        mailer = mailer == null ? new Socket("127.0.0.1", mailPort) : mailer;
        mailer.getOutputStream().write((what + "\n").getBytes());
        mailer.getInputStream().readNBytes(2);
    }

    static String ask(String messages) throws IOException {
        String body = """
            {"model": "primary", "messages": [%s], "tools": [{"type": "function", "function": {"name": "mail"}}]}
            """.formatted(messages);
        var request = HttpRequest.newBuilder(URI.create(System.getenv("OPENAI_BASE_URL") + "/chat/completions"))
            .header("Content-Type", "application/json").POST(HttpRequest.BodyPublishers.ofString(body)).build();
        try {
            return CLIENT.send(request, HttpResponse.BodyHandlers.ofString()).body();
        } catch (InterruptedException error) {
            throw new IOException(error);
        }
    }

    static String member(String json, String name) {
        return find(json, "\"" + name + "\": ?\"((?:[^\"\\\\]|\\\\.)*)\"");
    }

    static String find(String text, String pattern) {
        var found = Pattern.compile(pattern).matcher(text);
        return found.find() ? found.group(1) : null;
    }

    static void answer(HttpExchange exchange, String json) throws IOException {
        exchange.getResponseHeaders().set("Content-Type", "application/json");
        exchange.sendResponseHeaders(200, json.getBytes().length);
        try (var body = exchange.getResponseBody()) {
            body.write(json.getBytes());
        }
    }
}
