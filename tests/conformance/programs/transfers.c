/* Long transfers that a program may expect to be done whole, as long as no handler of its own runs. */
#include "conformance.h"
#include <sys/random.h>
#include <sys/socket.h>
#include <sys/uio.h>

#define BYTES 300007
#define LONG_BYTES (24 << 20)
static unsigned char block[BYTES], taken[BYTES];
static volatile int stopping;
static volatile long transfers;

static void fill(void) {
    for (int i = 0; i < BYTES; i++) block[i] = i % 251;
}
static void pause_ms(int milliseconds) {
    struct timespec time = {0, milliseconds * 1000000L};
    nanosleep(&time, NULL);
}
/* Reads everything, less than one transfer at a time, so that the writer always blocks. */
static void *slow_reader(void *end) {
    long at = 0;
    for (ssize_t got; (got = read(*(int *)end, taken, 50000)) > 0; pause_ms(3))
        for (ssize_t i = 0; i < got; i++, at++)
            if (taken[i] != block[at % BYTES]) FAIL("byte %ld is not the one that was written", at);
    return (void *)at;
}
static void *pipe_writer(void *end) {
    struct iovec parts[] = {{block, 100000}, {block + 100000, 7}, {block + 100007, BYTES - 100007}};
    for (; !stopping; transfers++) {
        ssize_t written = transfers % 2 ? writev(*(int *)end, parts, 3) : write(*(int *)end, block, BYTES);
        if (written != BYTES) FAIL("%zd bytes of %d were written", written, BYTES);
    }
    close(*(int *)end);
    return NULL;
}
static void *stream_writer(void *end) {
    struct iovec parts[] = {{block, 100000}, {block + 100000, BYTES - 100000}};
    struct msghdr message = {.msg_iov = parts, .msg_iovlen = 2};
    for (; !stopping; transfers++) {
        ssize_t sent = transfers % 2 ? sendmsg(*(int *)end, &message, 0) : send(*(int *)end, block, BYTES, 0);
        if (sent != BYTES) FAIL("%zd bytes of %d were sent", sent, BYTES);
    }
    close(*(int *)end);
    return NULL;
}
/* Moves while `work` runs, and checks that it makes progress after each move. */
static void move_during(void *(*work)(void *), void *argument, pthread_t *thread) {
    pthread_create(thread, NULL, work, argument);
    do {
        long before = transfers;
        for (int tries = 0; transfers < before + 2; tries++, pause_ms(1))
            if (tries > 20000) FAIL("nothing is transferred any more");
    } while (step(""));
    stopping = 1;
}
static void move_during_writes(void *(*writer)(void *), int *reading, int *writing) {
    pthread_t threads[2];
    void *total;
    fill();
    pthread_create(&threads[0], NULL, slow_reader, reading);
    move_during(writer, writing, &threads[1]);
    pthread_join(threads[1], NULL);
    pthread_join(threads[0], &total);
    CHECK((long)total == transfers * BYTES);
}

ROW(pipe, "", "a blocking write to a pipe is whole, however slowly it is read") {
    int ends[2];
    CHECK(pipe(ends) == 0);
    move_during_writes(pipe_writer, &ends[0], &ends[1]);
}

ROW(stream, "", "a blocking send to a stream is whole, however slowly it is received") {
    int ends[2];
    CHECK(socketpair(AF_UNIX, SOCK_STREAM, 0, ends) == 0);
    move_during_writes(stream_writer, &ends[0], &ends[1]);
}

static void *whole_receiver(void *end) {
    for (; !stopping; transfers++) {
        ssize_t got = recv(*(int *)end, taken, BYTES, MSG_WAITALL);
        if (got != BYTES) FAIL("%zd bytes of %d were received", got, BYTES);
        if (memcmp(taken, block, BYTES)) FAIL("what was received is not what was sent");
    }
    return NULL;
}
static void *slow_sender(void *end) {
    for (long at = 0; !stopping || at % BYTES; pause_ms(3)) {
        long length = at % BYTES + 20000 < BYTES ? 20000 : BYTES - at % BYTES;
        if (send(*(int *)end, block + at % BYTES, length, 0) != length) FAIL("a part could not be sent");
        at += length;
    }
    return NULL;
}
ROW(all_at_once, "", "recv with MSG_WAITALL returns when all is there") {
    int ends[2];
    pthread_t threads[2];
    fill();
    CHECK(socketpair(AF_UNIX, SOCK_STREAM, 0, ends) == 0);
    pthread_create(&threads[0], NULL, slow_sender, &ends[1]);
    move_during(whole_receiver, &ends[0], &threads[1]);
    pthread_join(threads[0], NULL);
}

static void *endless_reader(void *unused) {
    unsigned char *memory = malloc(LONG_BYTES);
    int zero = open("/dev/zero", O_RDONLY), random = open("/dev/urandom", O_RDONLY);
    for (; !stopping; transfers++) {
        memset(memory, 1, LONG_BYTES);
        ssize_t got = transfers % 3 == 0   ? read(zero, memory, LONG_BYTES)
                      : transfers % 3 == 1 ? read(random, memory, LONG_BYTES)
                                           : getrandom(memory, LONG_BYTES, 0);
        if (got != LONG_BYTES) FAIL("%zd bytes of %d were read (%ld)", got, LONG_BYTES, transfers % 3);
        for (long i = 0; transfers % 3 == 0 && i < LONG_BYTES; i += 61)
            if (memory[i]) FAIL("byte %ld of /dev/zero is %d", i, memory[i]);
    }
    return unused;
}
ROW(endless, "", "long reads of /dev/zero and of random numbers are whole") {
    pthread_t thread;
    move_during(endless_reader, NULL, &thread);
    pthread_join(thread, NULL);
}

static void *patient_receiver(void *end) {
    struct timeval limit = {60, 0};
    setsockopt(*(int *)end, SOL_SOCKET, SO_RCVTIMEO, &limit, sizeof limit);
    for (char byte; !stopping; transfers++)
        if (read(*(int *)end, &byte, 1) != 1) FAIL("a read with a time limit failed (errno %d)", errno);
    return NULL;
}
static void *rare_sender(void *end) {
    for (int turn = 0; !stopping; turn++) {
        pause_ms(300);
        if (write(*(int *)end, "x", 1) != 1) FAIL("nothing could be sent");
    }
    return write(*(int *)end, "x", 1) == 1 ? NULL : end;
}
ROW(time_limit, "", "waiting for data with SO_RCVTIMEO is not interrupted") {
    int ends[2];
    pthread_t threads[2];
    CHECK(socketpair(AF_UNIX, SOCK_STREAM, 0, ends) == 0);
    pthread_create(&threads[0], NULL, rare_sender, &ends[1]);
    move_during(patient_receiver, &ends[0], &threads[1]);
    for (int i = 0; i < 2; i++) pthread_join(threads[i], NULL);
}
