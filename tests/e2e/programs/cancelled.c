/* After a line of input: cancels a thread that waits for the semaphore, and opens the semaphore a second time. */
#include <fcntl.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdio.h>
#include <unistd.h>

static sem_t *unit;
static int destructors;

static void destroy(int *step) { destructors += *step; }

static void *wait_for_ever(void *unused) {
    __attribute__((cleanup(destroy))) int step = 1;
    sem_wait(unit);
    return unused;
}

int main(int argc, char **argv) {
    pthread_t thread;
    setbuf(stdout, NULL);
    /* push %rbp; mov %rsp, %rbp: so the function begins where the C library is built with frame pointers. */
    pwrite(open("/proc/self/mem", O_WRONLY), "\x55\x48\x89\xe5", 4, (long)sem_trywait);
    unit = sem_open(argv[1], 0);
    pthread_create(&thread, NULL, wait_for_ever, NULL);
    puts("ready");
    getchar();
    pthread_cancel(thread), pthread_join(thread, NULL);
    pthread_create(&thread, NULL, wait_for_ever, NULL); /* this one is cancelled before it waits */
    pthread_cancel(thread), pthread_join(thread, NULL);
    printf("%d destructors, %s address\n", destructors, sem_open(argv[1], 0) == unit ? "same" : "other");
}
