/* Makes calls in the manner of glibc 2.41, so that a test can choose how that code is compiled.
 *
 * Link it statically, with --wrap for open, read, connect and sendmsg.
 */
#include <errno.h>
#include <stdlib.h>
#include <sys/single_threaded.h>
#include <sys/syscall.h>

static __thread volatile int state;

/* The patcher knows this function by its last instructions. */
long cancellable(volatile int *state, long number, long a, long b, long c, long d, long e, long f);
__asm__(".text; cancellable: mov %rdi, %r11; mov %rsi, %rax; mov %rdx, %rdi; mov %rcx, %rsi; mov %r8, %rdx\n"
        "mov %r9, %r10; mov 8(%rsp), %r8; mov 16(%rsp), %r9; mov %r11, 8(%rsp); syscall; ret");

__attribute__((noipa)) static long either_way(long a, long b, long c, long d, long e, long f, long number) {
    long result;
    int before = state;
    if (__libc_single_threaded || before & 1 || before & 16) {
        register long r10 __asm__("r10") = d, r8 __asm__("r8") = e, r9 __asm__("r9") = f;
        __asm__ volatile("syscall" : "=a"(result) : "0"(number), "D"(a), "S"(b), "d"(c), "r"(r10), "r"(r8), "r"(r9)
                         : "rcx", "r11", "memory");
        return result;
    }
    result = cancellable(&state, number, a, b, c, d, e, f);
    int after = state;
    if (result == -EINTR && after == 8) abort();
    return result;
}

#define WRAP(name)                                              \
    long __wrap_##name(long a, long b, long c) {                \
        long result = either_way(a, b, c, 0, 0, 0, SYS_##name); \
        return result < 0 ? errno = -result, -1 : result;       \
    }
WRAP(open) WRAP(read) WRAP(connect) WRAP(sendmsg)
