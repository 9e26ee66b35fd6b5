/* The library that no_io_uring.py preloads.  It is linked against no C library, so it loads with glibc and musl. */

#include <asm/errno.h>
#include <asm/unistd.h>

#define RTLD_DEFAULT 0
#define RTLD_NEXT ((void *)-1)
#define MAX_ERRNO 4095

int *__errno_location(void);
char *getenv(const char *name);
void *dlsym(void *handle, const char *name) __attribute__((weak)); /* before glibc 2.34, only with libdl */

static int does_without_io_uring(void)
{
    return getenv("OPENMOSIX_NO_IO_URING") || (dlsym && dlsym(RTLD_DEFAULT, "uv_loop_init"));
}

/* The C library's function.  On a host it has hooks, without which each statx(2) of libuv would be intercepted. */
static long (*next_syscall)(long number, ...);

__attribute__((constructor)) static void find_next_syscall(void)
{
    if (dlsym)
        next_syscall = dlsym(RTLD_NEXT, "syscall");
}

long syscall(long number, long a, long b, long c, long d, long e, long f)
{
    long result = -ENOSYS;
    if ((int)number != __NR_io_uring_setup || !does_without_io_uring()) {
        if (next_syscall)
            return next_syscall(number, a, b, c, d, e, f);
        register long r10 __asm__("r10") = d, r8 __asm__("r8") = e, r9 __asm__("r9") = f;
        __asm__ volatile("syscall" : "=a"(result) : "0"(number), "D"(a), "S"(b), "d"(c), "r"(r10), "r"(r8), "r"(r9)
                         : "rcx", "r11", "memory");
    }
    if (result >= 0 || result < -MAX_ERRNO)
        return result;
    *__errno_location() = -result;
    return -1;
}

/* Without this, a program built with -fsanitize=address refuses to start if any library is preloaded. */
const char *__asan_default_options(void)
{
    return "verify_asan_link_order=0";
}
