/* Makes system calls and takes signals without pause, and checks every result.  No handler has SA_RESTART.
   The argument "threads" or "children" chooses what runs beside the main loop.
   It ends when its input gives the number of SIGRTMINs that were sent to it, and prints "ok" or what is wrong. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#define CHECK(condition) ((condition) ? (void)0 : fail(#condition))
#define RETRY(call) TEMP_FAILURE_RETRY(call)

static atomic_long ticks, received;
static atomic_int is_over;

static void fail(const char *what) {
    dprintf(1, "wrong: %s (errno %d)\n", what, errno);
    _exit(1);
}

static void count(int signo) { signo == SIGRTMIN ? received++ : ticks++; }

/* A call after which the next instruction, and every register that the kernel preserves, must be intact. */
static long exact_call(long number, long first, long second, long third) {
    register long r8 __asm__("r8") = ~first, r9 __asm__("r9") = ~second, r10 __asm__("r10") = ~third;
    long result = number, rdi = first, rsi = second, rdx = third, steps = 0;
    __asm__ volatile("syscall; inc %%ebx"
                     : "+a"(result), "+b"(steps), "+D"(rdi), "+S"(rsi), "+d"(rdx), "+r"(r8), "+r"(r9), "+r"(r10)
                     : : "rcx", "r11", "memory", "cc");
    CHECK(steps == 1 && rdi == first && rsi == second && rdx == third && r8 == ~first && r9 == ~second && r10 == ~third);
    return result;
}

/* Calls that never block, most of which return their own number. */
static void quick_calls(int null, const int ends[2], unsigned char turn) {
    struct pollfd seven[SYS_poll];
    unsigned char byte;
    for (int at = 0; at < SYS_poll; at++) seven[at] = (struct pollfd){null, POLLIN, 0};
    CHECK(exact_call(SYS_read, null, (long)&byte, 1) == SYS_read);
    CHECK(exact_call(SYS_write, ends[1], (long)&turn, 1) == SYS_write);
    CHECK(exact_call(SYS_poll, (long)seven, SYS_poll, -1) == SYS_poll);
    CHECK(exact_call(SYS_read, ends[0], (long)&byte, 1) == 1 && byte == turn);
}

static int stream[2];

/* Writes consecutive numbers, in pieces larger than the pipe. */
static void *produce(void *unused) {
    static unsigned block[1 << 15];
    for (unsigned next = 0; !is_over;) {
        for (size_t at = 0; at < sizeof block / sizeof *block; at++) block[at] = next++;
        for (ssize_t done = 0, part; done < (ssize_t)sizeof block; done += part)
            CHECK((part = RETRY(write(stream[1], (char *)block + done, sizeof block - done))) > 0);
    }
    close(stream[1]);
    return unused;
}

static void *consume(void *unused) {
    unsigned block[1000], next = 0;
    for (ssize_t size; (size = RETRY(read(stream[0], block, sizeof block)));) {
        CHECK(size > 0 && size % sizeof *block == 0);
        for (size_t at = 0; at < size / sizeof *block; at++) CHECK(block[at] == next++);
    }
    return unused;
}

/* With all signals blocked, no wait may fail. */
static void *sleep_undisturbed(void *unused) {
    sigset_t all;
    sigfillset(&all);
    pthread_sigmask(SIG_BLOCK, &all, 0);
    while (!is_over) {
        CHECK(nanosleep(&(struct timespec){0, 300000}, 0) == 0);
        CHECK(poll(0, 0, 1) == 0);
    }
    return unused;
}

static void run_child(unsigned char status) {
    int found;
    pid_t child = fork();
    CHECK(child >= 0);
    if (!child) _exit(status);
    CHECK(RETRY(waitpid(child, &found, 0)) == child && WIFEXITED(found) && WEXITSTATUS(found) == status);
}

int main(int argc, char **argv) {
    void *(*work[])(void *) = {produce, consume, sleep_undisturbed};
    int has_threads = argc > 1 && !strcmp(argv[1], "threads"), has_children = argc > 1 && !strcmp(argv[1], "children");
    int null = open("/dev/null", O_RDONLY), ends[2];
    struct sigaction action = {.sa_handler = count};
    pthread_t threads[3];
    char line[32] = "";

    CHECK(!pipe(ends) && !pipe(stream));
    CHECK(!sigaction(SIGALRM, &action, 0) && !sigaction(SIGCHLD, &action, 0) && !sigaction(SIGRTMIN, &action, 0));
    CHECK(!setitimer(ITIMER_REAL, &(struct itimerval){{0, 1000}, {0, 1000}}, 0));
    for (int at = 0; at < 3 * has_threads; at++) CHECK(!pthread_create(&threads[at], 0, work[at], 0));
    dprintf(1, "ready\n");
    while (poll(&(struct pollfd){0, POLLIN, 0}, 1, 0) <= 0) {
        for (int turn = 0; turn < 256; turn++) {
            quick_calls(null, ends, turn);
            if (has_children && turn % 64 == 0) run_child(turn);
        }
    }
    is_over = 1;
    for (int at = 0; at < 3 * has_threads; at++) CHECK(!pthread_join(threads[at], 0));
    CHECK(RETRY(read(0, line, sizeof line - 1)) > 0);
    for (long until = ticks + 10000; received < atol(line) && ticks < until;) pause();
    for (long until = ticks + 10; ticks < until;) pause(); /* the timer still runs */
    if (received != atol(line)) dprintf(1, "wrong: %ld of %ld signals\n", (long)received, atol(line));
    else dprintf(1, "ok\n");
    return 0;
}
