/* Runs inside a process that queries its CPU time, and adds the process's account to the kernel's result.
 *
 * Freestanding and position independent. hooks.py redirects the queries here; account.py writes the account, in the
 * pages that follow this one. The code takes no lock and preserves the registers that a system call preserves, so it may
 * run in any thread and in a signal handler. The process may move between any two instructions, so a query is repeated
 * unless the account's generation is the same before the system call and after the addition.
 */
enum { GETPID = 39, WAIT4 = 61, GETRUSAGE = 98, TIMES = 100, GETTID = 186, CLOCK_GETTIME = 228, WAITID = 247 };
enum { RUSAGE_CHILDREN = -1, RUSAGE_SELF, RUSAGE_THREAD };
enum { PROCESS_CLOCK = 2, THREAD_CLOCK = 3 };
enum { CLOCK_KIND = 3, CLOCK_RUN_TIME = 2, CLOCK_OF_THREAD = 4 }; /* bits of a negative clock: linux/posix-timers.h */
enum { P_PID = 1, ECHILD = 10, ONLY_LOOK = 0x41000005 };          /* __WALL | WNOWAIT | WEXITED | WNOHANG */
enum { TICK_NS = 10000000, SECOND_NS = 1000000000 };              /* USER_HZ is 100 on x86-64 */

struct times { long user, system, clock; };
struct entry { long id; struct times times; };
struct account {
    long generation, pid, threads, owed;
    struct times own, children;
    struct entry entries[]; /* threads, then children; a reaped child has id 0 */
};
struct registers { long rax, rdi, rsi, rdx, r10, r8, r9; };

#pragma GCC visibility push(hidden)
extern volatile struct account account;
extern int (*const kernels_clock)(int, long *);

static long call(long number, long first, long second, long fourth) {
    register long r10 __asm__("r10") = fourth, r8 __asm__("r8") = 0;
    __asm__ volatile("syscall" : "+a"(number) : "D"(first), "S"(second), "d"(0L), "r"(r10), "r"(r8) : "rcx", "r11", "memory");
    return number;
}

/* A forked child has a copy of its parent's account, but must start from zero. */
static int is_ours(void) { return account.pid == call(GETPID, 0, 0, 0); }

static struct times find(long id, long first, long count) {
    for (long at = first; at < first + count; at++)
        if (account.entries[at].id == id) return account.entries[at].times;
    return (struct times){0};
}

static struct times of_thread(long tid) { return find(tid ? tid : call(GETTID, 0, 0, 0), 0, account.threads); }

/* The sum for all reaped children, whichever call reaped them. Clears their PIDs, which may be reused. */
static struct times of_children(void) {
    struct times sum = account.children;
    for (long at = account.threads; at < account.threads + account.owed; at++) {
        volatile struct entry *child = &account.entries[at];
        long pid = child->id;
        if (pid && call(WAITID, P_PID, pid, ONLY_LOOK) != -ECHILD) continue;
        __sync_bool_compare_and_swap(&child->id, pid, 0);
        sum.user += child->times.user, sum.system += child->times.system;
    }
    return sum;
}

/* Add to a timespec (unit 1) or a timeval (unit 1000). */
static void add(long *time, long more_ns, long unit_ns) {
    long ns = time[1] * unit_ns + more_ns;
    time[0] += ns / SECOND_NS, time[1] = ns % SECOND_NS / unit_ns;
}

static void add_usage(long *usage, struct times more) {
    add(usage, more.user, 1000);
    add(usage + 2, more.system, 1000);
}

static void get_usage(int who, long *usage) {
    long generation;
    do {
        generation = account.generation;
        call(GETRUSAGE, who, (long)usage, 0);
        if (is_ours()) add_usage(usage, who == RUSAGE_SELF ? account.own : who == RUSAGE_THREAD ? of_thread(0) : of_children());
    } while (generation != account.generation);
}

/* Uses getrusage: adding two values that are each rounded down to ticks could lose a tick. */
static void get_ticks(int who, long *ticks) {
    long usage[18];
    get_usage(who, usage);
    for (int i = 0; i < 2; i++) ticks[i] = (usage[2 * i] * SECOND_NS + usage[2 * i + 1] * 1000) / TICK_NS;
}

__attribute__((used)) static void amend(const struct registers *asked, long number) {
    if (asked->rax < 0 && asked->rax > -4096) return;
    if (number == GETRUSAGE) {
        get_usage(asked->rdi, (long *)asked->rsi);
    } else if (number == TIMES && asked->rdi) {
        get_ticks(RUSAGE_SELF, (long *)asked->rdi);
        get_ticks(RUSAGE_CHILDREN, (long *)asked->rdi + 2);
    } else if (number == WAIT4 && asked->rax && asked->r10 && is_ours()) {
        add_usage((long *)asked->r10, find(asked->rax, account.threads, account.owed));
        of_children();
    }
}

/* Called right after the system call whose number is in rcx. */
__attribute__((naked)) void after_call(void) {
    __asm__("push %r9; push %r8; push %r10; push %rdx; push %rsi; push %rdi; push %rax\n"
            "mov %rsp, %rdi; mov %rcx, %rsi; call amend\n"
            "pop %rax; pop %rdi; pop %rsi; pop %rdx; pop %r10; pop %r8; pop %r9; ret");
}

__attribute__((noinline)) static int get_cpu_clock(int clock, long *time, int is_thread, long id) {
    long generation;
    do {
        generation = account.generation;
        long error = call(CLOCK_GETTIME, clock, (long)time, 0);
        if (error) return error;
        if (is_ours() && (is_thread || !id || id == account.pid)) add(time, is_thread ? of_thread(id).clock : account.own.clock, 1);
    } while (generation != account.generation);
    return 0;
}

/* Replaces the vDSO's clock_gettime. */
int get_clock(int clock, long *time) {
    if (clock == PROCESS_CLOCK || clock == THREAD_CLOCK) return get_cpu_clock(clock, time, clock == THREAD_CLOCK, 0);
    if (clock < 0 && (clock & CLOCK_KIND) == CLOCK_RUN_TIME) return get_cpu_clock(clock, time, clock & CLOCK_OF_THREAD, ~(clock >> 3));
    return kernels_clock(clock, time);
}
