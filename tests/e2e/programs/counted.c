/* Uses the semaphore that is named in its argument, and CPU time. Answers each line.
 *
 * "post", "wait": the result. "work": computes for 0.2 s. "used": whether getrusage, times and the clock show that much.
 */
#include <fcntl.h>
#include <semaphore.h>
#include <stdio.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/times.h>
#include <time.h>

static int has_worked(void) {
    struct rusage usage;
    struct tms ticks;
    getrusage(RUSAGE_SELF, &usage), times(&ticks);
    long us = (usage.ru_utime.tv_sec + usage.ru_stime.tv_sec) * 1000000 + usage.ru_utime.tv_usec + usage.ru_stime.tv_usec;
    return us >= 180000 && ticks.tms_utime + ticks.tms_stime >= 17 && clock() >= CLOCKS_PER_SEC / 5;
}

int main(int count, char **arguments) {
    char line[32];
    sem_t *semaphore = sem_open(arguments[1], O_CREAT, 0600, 0);
    for (printf("ready\n"); fflush(stdout), fgets(line, sizeof line, stdin); printf("\n")) {
        if (!strcmp(line, "post\n")) printf("%d", sem_post(semaphore));
        if (!strcmp(line, "wait\n")) printf("%d", sem_wait(semaphore));
        if (!strcmp(line, "used\n")) printf("%d", has_worked());
        while (!strcmp(line, "work\n") && clock() < CLOCKS_PER_SEC / 4) continue;
    }
    sem_unlink(arguments[1]);
}
