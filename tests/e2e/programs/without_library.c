/* A program without a C library. As Go does, it begins with rt_sigaction(2), and never calls set_tid_address(2).
 * With -DSOCKET it then makes a socket. It prints where it runs.
 */
static long call(long number, long first, long second, long third) {
    register long fourth __asm__("r10") = 8;
    __asm__ volatile("syscall" : "+a"(number) : "D"(first), "S"(second), "d"(third), "r"(fourth) : "rcx", "r11", "memory");
    return number;
}

static int is_in_jail(void) {
    static char status[4096];
    static const char line[] = "Seccomp:\t2";
    long size = call(0, call(2, (long)"/proc/self/status", 0, 0), (long)status, sizeof status), same = 0;
    for (long at = 0; at < size && line[same]; at++) same = status[at] == line[same] ? same + 1 : 0;
    return !line[same];
}

void _start(void) {
    static const long ignore[4] = {1};
    call(13, 23, (long)ignore, 0);
#ifdef SOCKET
    call(41, 1, 1, 0);
#endif
    call(1, 1, (long)(is_in_jail() ? "away\n" : "home\n"), 5);
    call(231, 0, 0, 0);
}
