/* For each line "CALL PATH", prints what that call finds.  With -DLARGE it has too much code to be searched. */
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#ifdef LARGE
__asm__(".text; .fill 17 << 20, 1, 0xcc");
#endif

static int print_first_line(int fd) {
    char text[4096] = "";
    if (fd < 0 || read(fd, text, sizeof text - 1) < 0) return -1;
    text[strcspn(text, "\n")] = 0;
    printf("%s", text);
    return close(fd);
}

int main(void) {
    char call[16], path[256];
    struct stat status;
    setvbuf(stdout, NULL, _IOLBF, 0);
    puts("ready");
    while (scanf("%15s %255s", call, path) == 2) {
        int result = !strcmp(call, "open")     ? print_first_line(open(path, O_RDONLY))
                     : !strcmp(call, "openat") ? print_first_line(openat(AT_FDCWD, path, O_RDONLY))
                     : !strcmp(call, "list")   ? closedir(opendir(path))
                     : !strcmp(call, "chown")  ? chown(path, -1, -1)
                     : !strcmp(call, "stat")   ? stat(path, &status)
                                               : access(path, F_OK);
        puts(result ? strerror(errno) : ".");
    }
}
