/* Makes calls under frequent signals whose handler has no SA_RESTART. Answers each line with the calls that went wrong.
 *
 * "storm": calls that cannot block must not fail with EINTR. "block": calls that do block must.
 * Both include calls by a `syscall` instruction of its own.
 * "storm-more", "block-more": the same with calls that only a moved job may make. "objects" must come first, at home.
 * "handler PID": a handler that interrupts a hooked call must have its own calls intercepted. PID: a process at home.
 * "thread": starts a second thread, after which glibc makes its calls in another way. "again": starts itself anew.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/un.h>
#include <sys/vfs.h>
#include <unistd.h>

#define TRY(call) for (int turn = 0; turn < 30; turn++) if ((long)(call) == -1 && errno == EINTR) { printf("%s; ", #call); break; }
#define WAIT(call) { long result; while ((result = (call)) >= 0) continue; if (errno != EINTR) printf("%s: %m; ", #call); }
#define OWN(number, first, second, third) ({ \
    long own; \
    __asm__ volatile("mov %1, %%eax; syscall" : "=&a"(own) : "i"(number), "D"(first), "S"(second), "d"(third) : "rcx", "r11", "memory"); \
    own < 0 ? errno = -own, -1 : own; })

static struct stat status;
static char data[1 << 16], own_file[32];
static volatile int marked, passed;
static dev_t null_device;
static long outsider;

static void ignore(int signo) { (void)signo; }

static void tick(long every_us) { setitimer(ITIMER_REAL, &(struct itimerval){{0, every_us}, {0, every_us}}, 0); }

static void storm(const char *path) {
    int fd = open(path, O_RDONLY), pair[2];
    struct statfs system;
    struct sockaddr_un name = {AF_UNIX, "/run/nscd/none"}; /* any other name would recall a placed job */
    struct msghdr message = {.msg_iov = &(struct iovec){"x", 1}, .msg_iovlen = 1};
    socketpair(AF_UNIX, SOCK_STREAM, 0, pair);
    int unconnected = socket(AF_UNIX, SOCK_STREAM, 0);
    tick(500);
    TRY(stat(path, &status)) TRY(fstat(fd, &status)) TRY(fstatfs(fd, &system)) TRY(syscall(SYS_fstatfs, fd, &system))
    for (int round = 0; round < 4; round++) {
        TRY(OWN(SYS_stat, path, &status, 0)) TRY(OWN(SYS_openat, AT_FDCWD, "/nowhere/file", O_RDONLY))
    }
    TRY(kill(0, 0)) TRY(sigqueue(getpid(), SIGWINCH, (union sigval){0}))
    TRY(epoll_ctl(pair[0], EPOLL_CTL_DEL, fd, 0))
    TRY(open("/nowhere/file", O_WRONLY | O_NONBLOCK)) TRY(open("/nowhere/file", O_WRONLY)) TRY(open("/nowhere/file", O_RDONLY))
    TRY(sendmsg(pair[0], &message, 0)) TRY(syscall(SYS_sendmsg, pair[0], &message, 0))
    TRY(connect(unconnected, (void *)&name, sizeof name)) TRY(sendto(pair[0], "x", 1, 0, (void *)&name, sizeof name))
    TRY(getsockname(pair[0], (void *)data, &(socklen_t){16})) TRY(getpeername(pair[0], (void *)data, &(socklen_t){16}))
    tick(0);
    if (fcntl(unconnected, F_GETFL) & O_NONBLOCK) printf("O_NONBLOCK; ");
}

static void block(void) {
    int pair[2];
    struct msghdr message = {.msg_iov = &(struct iovec){data, sizeof data}, .msg_iovlen = 1};
    socketpair(AF_UNIX, SOCK_STREAM, 0, pair);
    tick(5000);
    WAIT(sendmsg(pair[0], &message, 0)) WAIT(syscall(SYS_sendmsg, pair[0], &message, 0)) WAIT(read(pair[0], data, 1))
    WAIT(OWN(SYS_sendmsg, pair[0], &message, 0)) WAIT(OWN(SYS_read, pair[0], data, 1))
    tick(0);
}

static void storm_more(void) {
    int fd = open(own_file, O_RDONLY | O_CREAT, 0600), unnamed = socket(AF_UNIX, SOCK_STREAM, 0);
    tick(500);
    TRY(flock(fd, LOCK_SH)) TRY(flock(fd, LOCK_UN)) TRY(fcntl(fd, F_SETLKW, &(struct flock){.l_type = F_RDLCK}))
    TRY(OWN(SYS_flock, fd, LOCK_UN, 0)) TRY(tcsetpgrp(fd, 1))
    TRY(mmap(0, 4096, PROT_READ, MAP_SHARED, fd, 0)) TRY(listen(unnamed, 1)) TRY(bind(fd, 0, 0))
    tick(0);
    close(fd), close(unnamed);
}

static void block_more(void) {
    int holder = open(own_file, O_RDONLY | O_CREAT, 0600), waiter = open(own_file, O_RDONLY);
    flock(holder, LOCK_EX);
    tick(50000);
    WAIT(flock(waiter, LOCK_EX))
    WAIT(OWN(SYS_flock, waiter, LOCK_EX, 0))
    tick(0);
    close(holder), close(waiter);
}

/* Makes two calls with the r9 of the interrupted code. If they pass the filter, they give the host's answers. */
static void use_inherited_register(int signo, siginfo_t *info, void *context) {
    register long r9 __asm__("r9") = ((ucontext_t *)context)->uc_mcontext.gregs[REG_R9];
    long mark = r9, signalled = SYS_kill, looked = SYS_stat;
    struct stat found;
    if (mark != 0x6F4D6F7370617373) return;
    __asm__ volatile("syscall" : "+a"(signalled) : "D"(outsider), "S"(0), "r"(r9) : "rcx", "r11", "memory");
    __asm__ volatile("syscall" : "+a"(looked) : "D"("/dev/null"), "S"(&found), "r"(r9) : "rcx", "r11", "memory");
    passed += signalled || looked || found.st_dev != null_device;
    if (++marked == 10) tick(0);
}

static void handler(void) {
    stat("/dev/null", &status);
    null_device = status.st_dev;
    sigaction(SIGALRM, &(struct sigaction){.sa_sigaction = use_inherited_register, .sa_flags = SA_SIGINFO}, 0);
    tick(1000);
    while (marked < 10) stat("/dev/null", &status);
    if (passed) printf("%d passed", passed);
}

static void *nothing(void *unused) { return unused; }

int main(int count, char **arguments) {
    char line[32];
    pthread_t thread;
    snprintf(own_file, sizeof own_file, "/tmp/interrupted-%d.gcda", getpid()); /* a record lock on it needs no recall */
    sigaction(SIGALRM, &(struct sigaction){.sa_handler = ignore}, 0);
    for (printf("ready\n"); fflush(stdout), fgets(line, sizeof line, stdin); printf("\n")) {
        if (!strcmp(line, "again\n")) execv(arguments[0], arguments);
        if (!strcmp(line, "thread\n") && !pthread_create(&thread, 0, nothing, 0)) pthread_join(thread, 0);
        if (!strcmp(line, "storm\n")) storm(arguments[0]);
        if (!strcmp(line, "block\n")) block();
        if (!strcmp(line, "storm-more\n")) storm_more();
        if (!strcmp(line, "block-more\n")) block_more();
        if (sscanf(line, "handler %ld", &outsider) == 1) handler();
    }
}
