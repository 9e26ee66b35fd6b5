/* Watches a large block for pages that the kernel does not have, while a thread waits for a priority-inheritance mutex
 * in that block.  Reports after a line of input. */
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

enum { PAGE = 4096, SIZE = 48 << 20 };
static char *block;
static volatile int was_missing;

static void *watch(void *unused) {
    static unsigned char is_present[SIZE / PAGE];
    for (;; usleep(1000))
        if (mincore(block, SIZE, is_present) || memchr(is_present, 0, sizeof is_present)) was_missing = 1;
    return unused;
}

static void *wait_for(void *mutex) {
    return pthread_mutex_lock(mutex) ? "failed" : "has the mutex";
}

int main(void) {
    block = memset(aligned_alloc(PAGE, SIZE), 1, SIZE);
    pthread_mutex_t *mutex = (pthread_mutex_t *)(block + (1 << 20));
    pthread_mutexattr_t kind;
    pthread_t watcher, waiter;
    void *outcome;
    pthread_mutexattr_init(&kind);
    pthread_mutexattr_setprotocol(&kind, PTHREAD_PRIO_INHERIT);
    pthread_mutex_init(mutex, &kind);
    pthread_mutex_lock(mutex);
    pthread_create(&waiter, NULL, wait_for, mutex);
    pthread_create(&watcher, NULL, watch, NULL);
    dprintf(1, "ready\n");
    getchar();
    pthread_mutex_unlock(mutex);
    pthread_join(waiter, &outcome);
    printf("%s page was missing, the waiter %s\n", was_missing ? "a" : "no", (char *)outcome);
}
