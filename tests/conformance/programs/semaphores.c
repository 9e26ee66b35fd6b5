/* Named POSIX semaphores that a child shares with its parent, which stays at home. */
#include "conformance.h"
#include <limits.h>
#include <poll.h>
#include <semaphore.h>

static sem_t *first, *second;
static char tell_parent[64];

/* With `keeps_name` it is unlinked at exit; the parent's mapping still has the temporary name of sem_open. */
static char kept_name[64];
static sem_t *named(unsigned value, int keeps_name) {
    static int count;
    char name[64];
    snprintf(name, sizeof name, "/conformance-%d-%d", getpid(), count++);
    sem_t *made = sem_open(name, O_CREAT | O_EXCL, 0600, value);
    CHECK(made != SEM_FAILED);
    if (keeps_name) strcpy(kept_name, name);
    else CHECK(sem_unlink(name) == 0);
    return made;
}
static int value_of(sem_t *semaphore) {
    int value;
    CHECK(sem_getvalue(semaphore, &value) == 0);
    return value;
}
static struct timespec in(clockid_t clock, double delay) {
    double then = seconds(clock) + delay;
    return (struct timespec){then, (then - (long)then) * 1e9};
}
static void post_first(int signo) { CHECK(signo && sem_post(first) == 0); }
static void nothing(int signo) { (void)signo; }
static void handle(int signo, void (*handler)(int), int flags) {
    struct sigaction action = {.sa_handler = handler, .sa_flags = flags};
    CHECK(sigaction(signo, &action, NULL) == 0);
}
static void reap(pid_t child) {
    int status;
    CHECK(waitpid(child, &status, 0) == child);
    if (status) FAIL("the child ended with status %#x", status);
}

/* Runs `work` in the child that is moved, and `meanwhile` in the parent.  `tell_parent` makes the parent post `first`. */
static void apart(void (*work)(void), void (*meanwhile)(void)) {
    handle(SIGUSR1, post_first, SA_RESTART);
    snprintf(tell_parent, sizeof tell_parent, "kill -USR1 %d", getpid());
    pid_t child = fork();
    if (child == 0) {
        say("ready %d", getpid());
        work();
        _exit(0);
    }
    if (meanwhile) meanwhile();
    reap(child);
}

static int turns_taken;
static void count(void) {
    struct timespec past = {0, 0}, invalid = {0, -1};
    while (step(tell_parent)) {
        CHECK(sem_wait(first) == 0 && value_of(first) == 0);
        CHECK(sem_trywait(first) == -1 && errno == EAGAIN);
        CHECK(sem_timedwait(first, &past) == -1 && errno == ETIMEDOUT);
        CHECK(sem_timedwait(first, &invalid) == -1 && errno == EINVAL);
        CHECK(sem_clockwait(first, CLOCK_BOOTTIME, &past) == -1 && errno == EINVAL);
        CHECK(sem_post(first) == 0 && sem_post(first) == 0 && value_of(first) == 2);
        CHECK(sem_trywait(first) == 0 && sem_timedwait(first, &past) == 0);
        CHECK(value_of(second) == INT_MAX && sem_post(second) == -1 && errno == EOVERFLOW);
        turns_taken++;
    }
    CHECK(turns_taken && sem_wait(first) == 0 && sem_wait(second) == 0);
}
ROW(counts, "forks", "values, errors and posts are the same on both sides") {
    first = named(0, 1), second = named(INT_MAX, 0);
    apart(count, NULL);
    CHECK(value_of(first) == 0 && value_of(second) == INT_MAX - 1 && sem_unlink(kept_name) == 0);
}

static void *wait_for_ever(void *result) { return sem_wait(second) ? NULL : result; }
static void *wait_by_clock(void *result) {
    struct timespec deadline = in(CLOCK_MONOTONIC, 3600);
    return sem_clockwait(second, CLOCK_MONOTONIC, &deadline) ? NULL : result;
}
static void *wait_by_date(void *result) {
    struct timespec deadline = in(CLOCK_REALTIME, 3600);
    return sem_timedwait(second, &deadline) ? NULL : result;
}
static void wait_through_moves(void) {
    void *(*const waits[])(void *) = {wait_for_ever, wait_by_clock, wait_by_date};
    pthread_t threads[3];
    for (int i = 0; i < 3; i++) CHECK(pthread_create(&threads[i], NULL, waits[i], first) == 0);
    do {
        during(tell_parent);
        CHECK(sem_wait(first) == 0);
    } while (calm());
    for (int i = 0; i < 3; i++) CHECK(pthread_tryjoin_np(threads[i], NULL) == EBUSY);
    for (int i = 0; i < 3; i++) CHECK(sem_post(second) == 0);
    for (int i = 0; i < 3; i++) {
        void *result;
        CHECK(pthread_join(threads[i], &result) == 0 && result == first);
    }
}
ROW(waits, "forks", "threads that wait during the moves go on waiting, and each takes one post") {
    first = named(0, 0), second = named(0, 0);
    apart(wait_through_moves, NULL);
    CHECK(value_of(first) == 0 && value_of(second) == 0);
}

static void time_out(void) {
    do {
        struct timespec deadline = in(CLOCK_MONOTONIC, 1);
        during("");
        CHECK(sem_clockwait(first, CLOCK_MONOTONIC, &deadline) == -1 && errno == ETIMEDOUT);
        CHECK(seconds(CLOCK_MONOTONIC) >= deadline.tv_sec + deadline.tv_nsec / 1e9);
    } while (calm());
}
ROW(timeout, "forks", "a wait that is moved times out, and not early") {
    first = named(0, 0);
    apart(time_out, NULL);
}

static void be_interrupted(void) {
    char command[64];
    snprintf(command, sizeof command, "kill -USR2 %d", getpid());
    do {
        handle(SIGUSR2, nothing, 0);
        during(command);
        CHECK(sem_wait(first) == -1 && errno == EINTR);
        handle(SIGALRM, post_first, SA_RESTART);
        ualarm(50000, 0);
        CHECK(sem_wait(first) == 0);
    } while (calm());
}
ROW(signals, "forks", "a handler interrupts a wait unless it has SA_RESTART, and may post") {
    first = named(0, 0);
    apart(be_interrupted, NULL);
    CHECK(value_of(first) == 0);
}

/* `first` is a lock.  Whoever holds it finds `second` at 1. */
static int ring[2], over[2];
static volatile int is_over;
static void *contend(void *rounds) {
    sem_t own;
    CHECK(sem_init(&own, 0, 0) == 0);
    for (; !is_over; ++*(volatile long *)rounds) {
        CHECK(sem_wait(first) == 0 && sem_trywait(second) == 0 && value_of(second) == 0);
        CHECK(sem_post(second) == 0 && sem_post(first) == 0);
        for (int i = 0; i < 50; i++) CHECK(sem_post(&own) == 0 && value_of(&own) == 1 && (i % 2 ? sem_wait : sem_trywait)(&own) == 0);
    }
    return NULL;
}
static void contend_in_threads(void) {
    static volatile long rounds[2];
    pthread_t threads[2];
    for (int i = 0; i < 2; i++) CHECK(pthread_create(&threads[i], NULL, contend, (void *)&rounds[i]) == 0);
    while (step(""))
        for (int i = 0; i < 2; i++)
            for (long before = rounds[i]; rounds[i] < before + 20;) usleep(1000);
    is_over = 1;
    for (int i = 0; i < 2; i++) CHECK(pthread_join(threads[i], NULL) == 0);
}
static int child_has_ended(void) { return poll(&(struct pollfd){over[0], POLLIN, 0}, 1, 0); }
static void contend_at_home(void) {
    close(over[1]);
    while (!child_has_ended()) {
        CHECK(sem_wait(first) == 0 && sem_trywait(second) == 0 && sem_post(second) == 0 && sem_post(first) == 0);
        usleep(200);
    }
}
ROW(lock, "forks", "threads that are stopped anywhere in these calls exclude each other and the parent") {
    first = named(1, 0), second = named(1, 0);
    CHECK(pipe(over) == 0);
    apart(contend_in_threads, contend_at_home);
    CHECK(value_of(first) == 1 && value_of(second) == 1);
}

/* The pipe always holds two consecutive numbers.  The holder of the lock takes the first and adds the next. */
static void rotate(int polls) {
    long number, next;
    CHECK(sem_wait(first) == 0);
    CHECK(!polls || poll(&(struct pollfd){ring[0], POLLIN, 0}, 1, 0) == 1);
    CHECK(read(ring[0], &number, sizeof number) == sizeof number);
    if (number != value_of(second)) FAIL("read %ld instead of %d", number, value_of(second));
    next = number + 2;
    CHECK(write(ring[1], &next, sizeof next) == sizeof next && sem_post(second) == 0 && sem_post(first) == 0);
}
static void rotate_away(void) {
    while (step(""))
        for (int i = 0; i < 30; i++) rotate(i % 2);
}
static void rotate_at_home(void) {
    close(over[1]);
    while (!child_has_ended()) rotate(1), usleep(200);
}
ROW(guarded_pipe, "forks", "under a lock, a pipe is polled, read and written in turns with the parent") {
    first = named(1, 0), second = named(0, 0);
    CHECK(pipe(over) == 0 && pipe(ring) == 0 && write(ring[1], (long[]){0, 1}, 16) == 16);
    apart(rotate_away, rotate_at_home);
}

static void fork_and_kill(void) {
    while (step("")) {
        pid_t waiter = fork();
        if (waiter == 0) _exit(sem_post(second) || sem_wait(first));
        CHECK(sem_wait(second) == 0);
        usleep(50000);
        CHECK(kill(waiter, SIGKILL) == 0 && waitpid(waiter, NULL, 0) == waiter);
        pthread_t thread;
        void *result;
        CHECK(pthread_create(&thread, NULL, wait_for_ever, NULL) == 0);
        usleep(50000);
        CHECK(pthread_cancel(thread) == 0 && pthread_join(thread, &result) == 0 && result == PTHREAD_CANCELED);
    }
    CHECK(sem_post(first) == 0 && sem_close(first) == 0 && sem_post(second) == 0);
    execlp("true", "true", NULL);
    FAIL("no true");
}
ROW(ended_waiters, "forks", "a forked child uses them too, and killed or cancelled waiters take nothing") {
    first = named(0, 0), second = named(0, 0);
    apart(fork_and_kill, NULL);
    struct timespec deadline = in(CLOCK_REALTIME, 20);
    CHECK(sem_timedwait(first, &deadline) == 0 && sem_timedwait(second, &deadline) == 0);
    CHECK(value_of(first) == 0 && value_of(second) == 0);
}

static void keep_a_child(void) {
    pid_t child = 0;
    while (step("")) {
        if (!child && (child = fork()) == 0)
            for (;;) CHECK(sem_wait(first) == 0 && sem_post(second) == 0);
        CHECK(kill(getppid(), SIGUSR1) == 0 && sem_wait(second) == 0);
    }
    CHECK(kill(child, SIGKILL) == 0 && waitpid(child, NULL, 0) == child);
}
ROW(own_child, "forks", "a child that was forked away moves along, waits, and gets the posts of home") {
    first = named(0, 0), second = named(0, 0);
    apart(keep_a_child, NULL);
    CHECK(value_of(first) == 0 && value_of(second) == 0);
}

static char much[1 << 20];
static void *write_much(void *unused) {
    CHECK(write(ring[1], much, sizeof much) == sizeof much);
    return unused;
}
static void post_beside_writer(void) {
    while (step("")) {
        pthread_t thread;
        CHECK(pthread_create(&thread, NULL, write_much, NULL) == 0);
        usleep(200000);
        CHECK(sem_post(first) == 0 && pthread_join(thread, NULL) == 0);
    }
    CHECK(sem_post(first) == 0);
}
static void read_after_posts(void) {
    close(ring[1]);
    for (ssize_t got = 1; got;) {
        CHECK(sem_wait(first) == 0);
        for (size_t left = sizeof much; left && (got = read(ring[0], much, left)); left -= got) CHECK(got > 0);
    }
}
ROW(full_pipe, "forks", "a post arrives although another thread's output waits for the reader that waits for the post") {
    first = named(0, 0);
    CHECK(pipe(ring) == 0);
    apart(post_beside_writer, read_after_posts);
}
