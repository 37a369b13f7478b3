// Loaded through a test host's /etc/ld.so.preload. It logs the command line of every program, however short its life.
#include <stdio.h>

__attribute__((constructor)) static void record(int count, char **arguments) {
    FILE *log = fopen("/var/log/commands.txt", "ae");
    if (!log) return;
    for (int index = 0; index < count; index++) fprintf(log, "%s ", arguments[index]);
    fputc('\n', log);
    fclose(log);
}
