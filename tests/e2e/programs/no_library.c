/* A program without a C library. For each line it installs a signal handler, and answers "done".
 *
 * "restart": for SIGALRM, with SA_RESTART. "interrupt": for SIGALRM, without. "fault": for SIGSEGV, without.
 * "open PATH", "stat PATH" and "exec PATH" use that path instead, and answer "failed" if they fail.
 */
#include <asm/signal.h>
#include <asm/unistd.h>
#include <linux/fcntl.h>

__attribute__((noipa)) static long call(long number, long first, const void *second, long third, long fourth) {
    register long r10 __asm__("r10") = fourth;
    __asm__ volatile("syscall" : "+a"(number) : "D"(first), "S"(second), "d"(third), "r"(r10) : "rcx", "r11", "memory");
    return number;
}

static void handle(int signo) { (void)signo; }

__attribute__((force_align_arg_pointer)) void _start(void) {
    char line[64];
    long status[18], bytes;
    call(__NR_write, 1, "ready\n", 6, 0);
    while ((bytes = call(__NR_read, 0, line, sizeof line, 0)) > 0) {
        line[bytes - 1] = 0;
        if (line[0] == 'e') {
            const char *arguments[] = {line + 5, 0};
            call(__NR_execve, (long)arguments[0], arguments, 0, 0);
            call(__NR_write, 1, "failed\n", 7, 0);
            continue;
        }
        if (line[0] == 'o' || line[0] == 's') {
            long result = line[0] == 'o' ? call(__NR_openat, AT_FDCWD, line + 5, 0, 0)
                                         : call(__NR_newfstatat, AT_FDCWD, line + 5, (long)status, 0);
            call(__NR_write, 1, result < 0 ? "failed\n" : "done\n", result < 0 ? 7 : 5, 0);
            continue;
        }
        long action[4] = {(long)handle, line[0] == 'r' ? SA_RESTART : 0};
        call(__NR_rt_sigaction, line[0] == 'f' ? SIGSEGV : SIGALRM, action, 0, 8);
        call(__NR_write, 1, "done\n", 5, 0);
    }
    call(__NR_exit_group, 0, 0, 0, 0);
}
