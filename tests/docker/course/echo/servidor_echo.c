/* Sends every byte back to the client. The only argument is the TCP port. */
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

int main(int argc, char **argv) {
    if (argc != 2) {
        fputs("usage: servidor_echo PORT\n", stderr);
        return 2;
    }
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(atoi(argv[1]))};
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    if (bind(listener, (struct sockaddr *)&address, sizeof address) != 0 || listen(listener, 8) != 0) {
        perror("listen");
        return 1;
    }
    for (int client; (client = accept(listener, NULL, NULL)) >= 0; close(client)) {
        char buffer[1024];
        ssize_t length;
        while ((length = read(client, buffer, sizeof buffer)) > 0 && send(client, buffer, length, MSG_NOSIGNAL) > 0) {
        }
    }
    perror("accept");
    return 1;
}
