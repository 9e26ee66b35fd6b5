/* alternating FIRST SECOND WAY: a child on node 2 writes single bytes to two outputs in turn, without waiting.
 *
 * FIRST and SECOND are "pipe", "stdout", "unix", "TCP", "terminal", or "syscall", a unix socket that is also used through syscall(2).
 * WAY is "home", "moved", "placed", or "forked", in which a second process writes to the second output.
 * The parent prints how often it has found one output ahead of the other.
 */
#define _GNU_SOURCE
#include <assert.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

enum { TURNS = 300, BURST = 10, FIRST = 20, SECOND = 21, REPLIES = 22 };

static void connect_by_tcp(int ends[2]) {
    struct sockaddr_in address = {AF_INET, 0, {htonl(INADDR_LOOPBACK)}};
    socklen_t size = sizeof address;
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    assert(!bind(listener, (void *)&address, size) && !listen(listener, 1) && !getsockname(listener, (void *)&address, &size));
    assert(!connect(ends[1] = socket(AF_INET, SOCK_STREAM, 0), (void *)&address, size));
    assert(!setsockopt(ends[1], IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int)));
    ends[0] = accept(listener, 0, 0);
    close(listener);
}

/* Returns the parent's end. The child's gets the descriptor `number`. */
static int make_output(const char *kind, int number) {
    int ends[2];
    if (!strcmp(kind, "TCP")) connect_by_tcp(ends);
    else if (!strcmp(kind, "unix") || !strcmp(kind, "syscall")) assert(!socketpair(AF_UNIX, SOCK_STREAM, 0, ends));
    else if (strcmp(kind, "terminal")) assert(!pipe(ends));
    else assert(!unlockpt(ends[0] = posix_openpt(O_RDWR | O_NOCTTY))), ends[1] = open(ptsname(ends[0]), O_RDWR | O_NOCTTY);
    assert(dup2(ends[1], number) == number && !close(ends[1]));
    assert(!fcntl(ends[0], F_SETFL, O_NONBLOCK));
    return ends[0];
}

static void put(const char *kind, int fd, int turn) {
    if (!strcmp(kind, "stdout")) assert(putchar('x') == 'x' && !fflush(stdout));
    else if (!strcmp(kind, "syscall") && turn % 4 == 1) assert(syscall(SYS_sendto, fd, "x", 1, 0, NULL, 0) == 1);
    else if (!strcmp(kind, "syscall") && turn % 2) assert(syscall(SYS_pwritev2, fd, &(struct iovec){"x", 1}, 1, -1L, 0, 0) == 1);
    else if (turn % 3 == 0) assert(write(fd, "x", 1) == 1);
    else if (turn % 3 == 1 || !strcmp(kind, "pipe") || !strcmp(kind, "terminal")) assert(writev(fd, &(struct iovec){"x", 1}, 1) == 1);
    else assert(send(fd, "x", 1, 0) == 1);
}

static int is_in_jail(void) {
    char status[4096] = "";
    assert(read(open("/proc/self/status", O_RDONLY), status, sizeof status - 1) > 0);
    return !!strstr(status, "Seccomp:\t2");
}

static void write_in_turns(char **kinds, int is_forked) {
    int there[2], back[2];
    char byte;
    struct stat before, after;
    assert(write(REPLIES, "r", 1) == 1 && read(0, &byte, 1) == 1 && !pipe(there) && !pipe(back) && !fstat(SECOND, &before));
    int is_helper = is_forked && !fork();
    for (int turn = 0; turn < TURNS; turn++) {
        if (!is_helper && turn % BURST == 0) usleep(5000);
        if (!is_helper) put(kinds[0], FIRST, turn);
        if (is_forked && !is_helper) assert(write(there[1], "t", 1) == 1 && read(back[0], &byte, 1) == 1);
        if (is_helper) assert(read(there[0], &byte, 1) == 1);
        if (is_helper || !is_forked) put(kinds[1], SECOND, turn);
        if (is_helper) assert(write(back[1], "t", 1) == 1);
    }
    if (is_helper) _exit(0);
    assert(!fstat(SECOND, &after) && after.st_mode == before.st_mode);
    assert(write(REPLIES, is_in_jail() ? "a" : "h", 1) == 1);
    assert(!read(0, &byte, 1));
}

static long available(int fd) {
    char bytes[TURNS];
    long count = 0;
    for (long more; (more = read(fd, bytes, sizeof bytes)) > 0;) count += more;
    return count;
}

int main(int count, char **words) {
    if (!strcmp(words[3], "writer")) return write_in_turns(words + 1, 0), 0;
    int first = make_output(words[1], FIRST), second = make_output(words[2], SECOND), orders[2], replies[2];
    assert(!pipe(orders) && !pipe(replies));
    pid_t child = fork();
    if (!child) {
        dup2(orders[0], 0), dup2(replies[1], REPLIES);
        if (!strcmp(words[1], "stdout") || !strcmp(words[2], "stdout")) dup2(strcmp(words[1], "stdout") ? SECOND : FIRST, 1);
        for (int fd = 3; fd < FIRST; fd++) close(fd);
        if (!strcmp(words[3], "placed")) execlp("mosrun", "mosrun", "-2", words[0], words[1], words[2], "writer", NULL);
        return write_in_turns(words + 1, !strcmp(words[3], "forked")), 0;
    }
    close(FIRST), close(SECOND), close(orders[0]), close(replies[1]);
    char place, command[64];
    assert(read(replies[0], &place, 1) == 1);
    sprintf(command, "migrate %d 2 >/dev/null", child);
    assert(!strcmp(words[3], "home") || !strcmp(words[3], "placed") || !system(command));
    assert(write(orders[1], "g", 1) == 1);
    long firsts = 0, seconds = 0, wrong = 0;
    while (seconds < TURNS) {
        firsts += available(first), wrong += firsts < seconds;
        seconds += available(second), wrong += seconds < firsts - 1;
    }
    assert(read(replies[0], &place, 1) == 1);
    printf("%ld wrong, %s\n", wrong + (firsts + available(first) != TURNS), place == 'a' ? "away" : "at home");
}
