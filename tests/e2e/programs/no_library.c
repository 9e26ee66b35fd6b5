/* A program without a C library. For each line it installs a signal handler, and answers "done".
 *
 * "restart": for SIGALRM, with SA_RESTART. "interrupt": for SIGALRM, without. "fault": for SIGSEGV, without.
 */
#include <asm/signal.h>
#include <asm/unistd.h>

__attribute__((noipa)) static long call(long number, long first, const void *second, long third) {
    register long set_bytes __asm__("r10") = 8;
    __asm__ volatile("syscall" : "+a"(number) : "D"(first), "S"(second), "d"(third), "r"(set_bytes) : "rcx", "r11", "memory");
    return number;
}

static void handle(int signo) { (void)signo; }

__attribute__((force_align_arg_pointer)) void _start(void) {
    char line[16];
    call(__NR_write, 1, "ready\n", 6);
    while (call(__NR_read, 0, line, sizeof line) > 0) {
        long action[4] = {(long)handle, line[0] == 'r' ? SA_RESTART : 0};
        call(__NR_rt_sigaction, line[0] == 'f' ? SIGSEGV : SIGALRM, action, 0);
        call(__NR_write, 1, "done\n", 5);
    }
    call(__NR_exit_group, 0, 0, 0);
}
