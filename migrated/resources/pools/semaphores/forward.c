/* Runs inside a process in place of sem_post(3) and its relatives, and forwards the calls on a substitute to the shim.
 *
 * Freestanding and position independent. hooks.py redirects the calls here; substitutes.py writes the substitutes. A
 * call on any other semaphore goes on in the C library. The process may come home between any two instructions. The
 * real semaphore then lies at the same address, the request fails with ESRCH, and the call starts again.
 *
 * No request blocks. One that cannot succeed yet fails with EAGAIN; the thread then sleeps in futex(2), where signals,
 * timeouts and moves treat it as they do in the library, and asks again when the shim has changed `wakes`.
 */
#define MARK "0x53456d6f"
enum { RT_SIGACTION = 13, RT_SIGPROCMASK = 14, GETSID = 124, RT_SIGPENDING = 127, FUTEX = 202 };
enum { ESRCH = 3, EINTR = 4, EAGAIN = 11, EINVAL = 22, ETIMEDOUT = 110 };
enum { SIG_SETMASK = 2, SIG_IGN = 1, SA_RESTART = 0x10000000 };
enum { FUTEX_WAIT_BITSET = 9, FUTEX_CLOCK_REALTIME = 256, CLOCK_REALTIME = 0, CLOCK_MONOTONIC = 1 };
enum { SEMAPHORE_PID = 0x7f4d4f54 };                         /* see linux/seccomp_notify.py */
enum { POST, TRYWAIT, GETVALUE, LAST_TRY, WAIT, TIMEDWAIT, CLOCKWAIT }; /* up to WAIT: see messages.py */
enum { AGAIN = 1 };

struct semaphore { unsigned value, waiters, mark, unused[5], wakes; };

#pragma GCC visibility push(hidden)
extern int *(*const errno_location)(void);
extern int (*const set_cancel_type)(int, int *);
extern void (*const sleep_code)(void);

static long call(long number, long first, long second, long third, long fourth) {
    register long r10 __asm__("r10") = fourth, r8 __asm__("r8") = 0, r9 __asm__("r9") = -1;
    __asm__ volatile("syscall" : "+a"(number) : "D"(first), "S"(second), "d"(third), "r"(r10), "r"(r8), "r"(r9) : "rcx", "r11", "memory");
    return number;
}

__attribute__((used, noipa)) static int fail(int error) {
    *errno_location() = error;
    return -1;
}

/* Whether a pending signal outside `blocked` has a handler that would interrupt the wait. */
static int is_interrupted(unsigned long blocked, int is_timed) {
    unsigned long pending = 0, action[4];
    call(RT_SIGPENDING, (long)&pending, 8, 0, 0);
    pending &= ~blocked;
    for (int signo = 1; pending; signo++, pending >>= 1)
        if (pending & 1 && !call(RT_SIGACTION, signo, 0, (long)action, 8) && action[0] > SIG_IGN && (is_timed || !(action[1] & SA_RESTART)))
            return 1;
    return 0;
}

/* Signals are blocked during the round trip, so that one that should end the wait is not missed: it sets `*ended`. */
static long request(volatile struct semaphore *semaphore, int operation, int is_timed, int *ended) {
    unsigned long all = -1, blocked = 0;
    call(RT_SIGPROCMASK, SIG_SETMASK, (long)&all, (long)&blocked, 8);
    long result = call(GETSID, SEMAPHORE_PID, operation, (long)semaphore, 0);
    if (operation == WAIT && result < 0 && is_interrupted(blocked, is_timed)) *ended = EINTR;
    call(RT_SIGPROCMASK, SIG_SETMASK, (long)&blocked, 0, 8);
    return result;
}

/* The registers that the caller of the library function expects to be kept, at the top of its stack: call_forward. */
struct caller { unsigned long r15, r14, r13, r12, rbp, rbx, arguments[5], return_address; };

/* A futex wait during which the thread can be cancelled.
 *
 * Cancellation unwinds the stack to run destructors, and stops at code without unwind tables, such as ours. So the wait
 * runs in a copy of `sleep` that lies in library functions without a stack frame (hooks.py). The stack below looks like
 * a signal frame, which the unwinder knows by the code at its return address, and which leads straight to the caller.
 */
__attribute__((naked, noipa)) static int cancellable(__attribute__((unused)) volatile unsigned *word,
        __attribute__((unused)) int command, __attribute__((unused)) unsigned seen,
        __attribute__((unused)) const long *deadline, __attribute__((unused)) const struct caller *caller) {
    __asm__("push %rbx; push %rbp; push %r12; push %r13; push %r14; push %r15; sub $184, %rsp\n"
            "mov %rdi, %rbp; mov %esi, %r12d; mov %edx, %r13d; mov %rcx, %r14\n"
            /* The return address, and a ucontext_t with r12 to r15, rbp, rbx, rsp and rip. */
            "lea 2f(%rip), %rax; mov %rax, (%rsp)\n"
            "push 24(%r8); pop 80(%rsp); push 16(%r8); pop 88(%rsp); push 8(%r8); pop 96(%rsp); push (%r8); pop 104(%rsp)\n"
            "push 32(%r8); pop 128(%rsp); push 40(%r8); pop 136(%rsp); lea 88(%r8), %rax; mov %rax, 168(%rsp)\n"
            "mov sleep_code(%rip), %rax; mov %rax, 176(%rsp)\n"
            "mov set_cancel_type(%rip), %rbx; lea 1f(%rip), %r15; mov $1, %edi; lea 8(%rsp), %rsi; jmp *%rax\n"
            "1: mov %ebp, %eax; add $184, %rsp; pop %r15; pop %r14; pop %r13; pop %r12; pop %rbp; pop %rbx; ret\n"
            "2: mov $15, %rax; syscall");
}

/* Makes cancellation asynchronous, which acts on a pending one; waits; and sets the type of cancellation back. */
__asm__(".globl sleep, sleep_rest, sleep_end; sleep:\n"
        "call *%rbx; mov %rbp, %rdi; mov %r12d, %esi; mov %r13d, %edx; mov %r14, %r10; or $-1, %r9d\n"
        "mov $202, %eax; syscall\n"
        "sleep_rest: xchg %eax, %ebp; mov 8(%rsp), %edi; xor %esi, %esi; call *%rbx; jmp *%r15\n"
        "sleep_end:");

/* Returns EINTR or ETIMEDOUT if the wait ends for that reason, else 0. */
static int wait_for_wake(volatile struct semaphore *semaphore, unsigned seen, int clock, const long *deadline, const struct caller *caller) {
    int command = FUTEX_WAIT_BITSET | (clock == CLOCK_REALTIME ? FUTEX_CLOCK_REALTIME : 0);
    if (deadline && deadline[0] < 0) return ETIMEDOUT;
    int result = cancellable(&semaphore->wakes, command, seen, deadline, caller);
    return result == -EINTR || result == -ETIMEDOUT ? -result : 0;
}

/* Returns the result of the library function, or AGAIN. */
__attribute__((used)) static int forward(volatile struct semaphore *semaphore, long second, long third, int operation, const struct caller *caller) {
    int clock = operation == CLOCKWAIT ? (int)second : CLOCK_REALTIME, ended = 0;
    const long *deadline = (long *)(operation == CLOCKWAIT ? third : operation == TIMEDWAIT ? second : 0);
    if ((unsigned)clock > CLOCK_MONOTONIC || (deadline && (unsigned long)deadline[1] > 999999999)) return fail(EINVAL);
    if (operation >= WAIT) cancellable(0, FUTEX_WAIT_BITSET, 0, 0, caller), operation = WAIT; /* fails at once */
    for (;;) {
        unsigned seen = semaphore->wakes;
        int asked = ended ? LAST_TRY : operation;
        long result = request(semaphore, asked, deadline != 0, &ended);
        if (result >= 0) {
            if (operation == GETVALUE) *(int *)second = result;
            return 0;
        }
        if (result == -ESRCH) return ended ? fail(ended) : AGAIN;
        if (result != -EAGAIN || asked == TRYWAIT || asked == LAST_TRY) return fail(ended ? ended : -result);
        if (operation == POST) call(FUTEX, (long)&semaphore->wakes, FUTEX_WAIT_BITSET, seen, 0);
        else if (!ended) ended = wait_for_wake(semaphore, seen, clock, deadline, caller);
    }
}

/* The library's own two have a loop or an end within the bytes that the hook replaces. */
__attribute__((used)) static int local_trywait(volatile unsigned long *data) {
    for (unsigned long seen; (unsigned)(seen = *data);)
        if (__sync_bool_compare_and_swap(data, seen, seen - 1)) return 0;
    return fail(EAGAIN);
}

__attribute__((used)) static int local_getvalue(volatile struct semaphore *semaphore, int *value) {
    *value = semaphore->value;
    return 0;
}

/* Only jumps lead on to the library: a thread that is cancelled there must find no frame of ours on its stack. */
__attribute__((naked, used)) static void call_forward(void) {
    __asm__("push %rax; push %rdi; push %rsi; push %rdx; push %rcx\n"
            "push %rbx; push %rbp; push %r12; push %r13; push %r14; push %r15; mov %rsp, %r8; call forward\n"
            "add $48, %rsp; pop %rcx; pop %rdx; pop %rsi; pop %rdi; pop %r11; cmp $1, %eax; jne 1f; jmp *%r11; 1: ret");
}

#define ENTRY(name, operation, otherwise)                                                                              \
    __attribute__((naked)) void name(void) {                                                                           \
        __asm__("cmpl $" MARK ", 8(%%rdi); jne " #otherwise "\n"                                                       \
                "mov %0, %%ecx; lea " #name "(%%rip), %%rax; jmp call_forward" : : "i"(operation));                    \
    }
ENTRY(post, POST, library_post)
ENTRY(trywait, TRYWAIT, local_trywait)
ENTRY(getvalue, GETVALUE, local_getvalue)
ENTRY(wait, WAIT, library_wait)
ENTRY(timedwait, TIMEDWAIT, library_timedwait)
ENTRY(clockwait, CLOCKWAIT, library_clockwait)

/* Where a thread goes on that was taken out of a wait in the library (leave_library.py). It has the registers of the
 * library's futex call, with a value that no semaphore has, so the call returns at once: with EINTR if a handler has
 * interrupted it since, and otherwise to begin the wait again. */
__attribute__((naked)) void rewound(void) {
    __asm__("syscall; cmp $-4, %rax; jne 1f; mov $4, %edi; jmp fail\n"
            "1: mov %r10, %rdx; test %rdx, %rdx; jz wait\n"
            "shr $8, %esi; not %esi; and $1, %esi; jmp clockwait");
}
