/* Answers each line of its input with one line.
 *
 * "look": the identities of its arguments, obtained in every way. "again": starts itself anew.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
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

static long raw_stat(long number, long first, long second, long third) {
    long result = raw(number, first, second, third, 0, 0);
    errno = -result;
    return result;
}

static void look(const char *path) {
    char link[32];
    int fd = open(path, O_PATH);
    snprintf(link, sizeof link, "/dev/fd/%d", fd);
    show(stat(path, &status)), show(lstat(path, &status)), show(fstat(fd, &status));
    show(syscall(SYS_stat, path, &status));
    show(raw_stat(SYS_stat, (long)path, (long)&status, 0)), show(raw_stat(SYS_lstat, (long)path, (long)&status, 0));
    show(raw_stat(SYS_fstat, fd, (long)&status, 0)), show(raw_stat(SYS_newfstatat, AT_FDCWD, (long)link, (long)&status));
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

int main(int count, char **arguments) {
    char line[16];
    for (printf("ready\n"); fflush(stdout), fgets(line, sizeof line, stdin); printf("\n")) {
        if (!strcmp(line, "again\n")) execv(arguments[0], arguments);
        for (int at = 1; at < count && !strcmp(line, "look\n"); at++) look(arguments[at]);
    }
}
