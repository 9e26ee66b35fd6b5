/* Answers each line of its input with one line.
 *
 * "look": the identities of its arguments, obtained in every way. "again": starts itself anew.
 * "storm": which calls fail with EINTR under frequent signals whose handler has no SA_RESTART.
 * "block": whether such a signal still interrupts calls that really block.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/vfs.h>
#include <unistd.h>

static struct stat status;

static void show(long result) {
    if (result) printf("E%d ", errno);
    else printf("%lx:%lx:%o ", (long)status.st_dev, (long)status.st_ino, status.st_mode & S_IFMT);
    if (!result && S_ISREG(status.st_mode) && !status.st_size && status.st_mtime < 1000) printf("%ld ", status.st_atime);
}

/* A call that bypasses the hooks, as all calls of a Go program do. */
__attribute__((noipa)) static long raw(long number, long first, long second, long third, long fourth, long fifth) {
    register long r10 __asm__("r10") = fourth, r8 __asm__("r8") = fifth;
    __asm__ volatile("syscall" : "+a"(number) : "D"(first), "S"(second), "d"(third), "r"(r10), "r"(r8) : "rcx", "r11", "memory");
    return number;
}

static void look(const char *path) {
    char link[32];
    int fd = open(path, O_PATH);
    snprintf(link, sizeof link, "/dev/fd/%d", fd);
    show(stat(path, &status)), show(lstat(path, &status)), show(fstat(fd, &status));
    show(syscall(SYS_stat, path, &status)), show(syscall(SYS_lstat, path, &status));
    show(syscall(SYS_fstat, fd, &status)), show(syscall(SYS_newfstatat, AT_FDCWD, link, &status, 0));
#ifdef __GLIBC__
    for (int way = 0; way < 3; way++) {
        struct statx more;
        if (way == 0 && statx(AT_FDCWD, path, 0, STATX_INO, &more)) continue;
        if (way == 1 && syscall(SYS_statx, AT_FDCWD, path, 0, STATX_INO, &more)) continue;
        if (way == 2 && raw(SYS_statx, AT_FDCWD, (long)path, 0, STATX_INO, (long)&more)) continue;
        printf("%x:%x:%llx:%d ", more.stx_dev_major, more.stx_dev_minor, more.stx_ino, more.stx_atime.tv_sec > 1L << 34);
    }
#endif
    close(fd);
}

static void ignore(int signo) { (void)signo; }

static void tick(long every_us) {
    sigaction(SIGALRM, &(struct sigaction){.sa_handler = ignore}, 0);
    setitimer(ITIMER_REAL, &(struct itimerval){{0, every_us}, {0, every_us}}, 0);
}

#define TRY(call) for (int turn = 0; turn < 30; turn++) if ((long)(call) == -1 && errno == EINTR) { printf("%s; ", #call); break; }

static void storm(const char *path) {
    int fd = open(path, O_RDONLY), pair[2];
    struct statfs system;
    struct msghdr message = {.msg_iov = &(struct iovec){"x", 1}, .msg_iovlen = 1};
    socketpair(AF_UNIX, SOCK_STREAM, 0, pair);
    tick(200);
    TRY(stat(path, &status)) TRY(fstat(fd, &status)) TRY(fstatfs(fd, &system))
    TRY(kill(0, 0)) TRY(sigqueue(getpid(), SIGWINCH, (union sigval){0}))
    TRY(mmap(0, 4096, PROT_READ, MAP_SHARED, fd, 0))
    TRY(listen(pair[0], 1)) TRY(bind(fd, 0, 0)) TRY(epoll_ctl(pair[0], EPOLL_CTL_DEL, fd, 0))
#ifdef __GLIBC__
    TRY(open("/nowhere", O_WRONLY | O_NONBLOCK)) TRY(sendmsg(pair[0], &message, 0))
#endif
    tick(0);
    (void)message;
}

static void block(void) {
    static char data[1 << 16];
    int pair[2];
    struct msghdr message = {.msg_iov = &(struct iovec){data, sizeof data}, .msg_iovlen = 1};
    socketpair(AF_UNIX, SOCK_STREAM, 0, pair);
    tick(20000);
    while (sendmsg(pair[0], &message, 0) > 0) continue;
    printf("%d ", errno == EINTR);
    tick(0);
}

int main(int count, char **arguments) {
    char line[16];
    for (printf("ready\n"); fflush(stdout), fgets(line, sizeof line, stdin); printf("\n")) {
        if (!strcmp(line, "again\n")) execv(arguments[0], arguments);
        if (!strcmp(line, "storm\n")) storm(arguments[0]);
        if (!strcmp(line, "block\n")) block();
        for (int at = 1; at < count && !strcmp(line, "look\n"); at++) look(arguments[at]);
    }
}
