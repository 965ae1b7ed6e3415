/* Answers every request at $PORT with an agent card. Linked statically, it ignores LD_PRELOAD as a Go binary does. */
#include <arpa/inet.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

int main(void) {
    int port = atoi(getenv("PORT")), listener = socket(AF_INET, SOCK_STREAM, 0);
    struct sockaddr_in address = {AF_INET, htons(port), {htonl(INADDR_LOOPBACK)}};
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
    if (bind(listener, (struct sockaddr *)&address, sizeof address) || listen(listener, 16))
        return 1;
    for (;;) {
        char request[8192];
        int client = accept(listener, NULL, NULL);
        if (!fork()) {
            if (read(client, request, sizeof request) > 0)
                dprintf(client,
                        "HTTP/1.0 200 OK\r\nContent-Type: application/json\r\n\r\n"
                        "{\"name\": \"static\", \"version\": \"1\", \"capabilities\": {}, \"supportedInterfaces\": [{\"url\": "
                        "\"http://127.0.0.1:%d/\", \"protocolBinding\": \"JSONRPC\", \"protocolVersion\": \"1.0\"}]}",
                        port);
            return 0;
        }
        close(client);
    }
}
