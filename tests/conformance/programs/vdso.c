/* The vdso: threads that are inside it at a move, and kernels whose vdsos differ. */
#include "conformance.h"
#include <elf.h>
#include <sys/auxv.h>
#include <sys/ptrace.h>
#include <sys/random.h>

#ifndef MAP_DROPPABLE
#define MAP_DROPPABLE 0x08
#endif

enum { READERS = 8, PAGE = 4096 };
static volatile long readings[READERS];
static volatile sig_atomic_t trapped;

static void *read_clock(void *argument) {
    static const clockid_t clocks[] = {CLOCK_MONOTONIC, CLOCK_BOOTTIME, CLOCK_MONOTONIC_COARSE, CLOCK_REALTIME};
    long reader = (long)argument;
    clockid_t clock = clocks[reader % 4];
    /* The real time of two machines differs a little, and a coarse clock lags by up to a tick. */
    double slack = clock == CLOCK_REALTIME ? 5 : clock == CLOCK_MONOTONIC_COARSE ? 0.1 : 0;
    CHECK(setpriority(PRIO_PROCESS, gettid(), 10) == 0);
    for (double last = seconds(clock), now;; last = now, readings[reader]++)
        if ((now = seconds(clock)) < last - slack || now > last + 600) FAIL("clock %d went from %f to %f", clock, last, now);
    return NULL;
}

static void trap(int number) { trapped = number; }

ROW(threads_inside, "", "threads that do nothing but read clocks see no jump; a handler of SIGTRAP stays") {
    pthread_t thread;
    signal(SIGTRAP, trap);
    for (long reader = 0; reader < READERS; reader++) CHECK(pthread_create(&thread, NULL, read_clock, (void *)reader) == 0);
    do {
        for (int reader = 0; reader < READERS; reader++)
            for (long before = readings[reader]; readings[reader] < before + 2;) usleep(1000);
        trapped = 0;
        CHECK(raise(SIGTRAP) == 0 && trapped == SIGTRAP);
    } while (step(""));
}

static int stop_traced(void *unused) { return ptrace(PTRACE_TRACEME, 0, unused, unused) || kill(getpid(), SIGSTOP); }

/* Make this process's vdso look like that of another kernel: its symbol table puts getcpu into the padding. */
static void disguise_vdso(void) {
    char *image = (char *)getauxval(AT_SYSINFO_EHDR);
    Elf64_Ehdr *header = (Elf64_Ehdr *)image;
    Elf64_Shdr *sections = (Elf64_Shdr *)(image + header->e_shoff), *table = sections;
    Elf64_Addr padding = header->e_shoff + header->e_shnum * sizeof *sections;
    while (table->sh_type != SHT_DYNSYM) table++;
    Elf64_Sym *symbol = (Elf64_Sym *)(image + table->sh_offset);
    while (strcmp(image + sections[table->sh_link].sh_offset + symbol->st_name, "__vdso_getcpu") != 0) symbol++;
    /* Not every kernel lets /proc/self/mem write there. A tracer can, through a child that shares this memory. */
    static char stack[1 << 16] __attribute__((aligned(16)));
    int child = clone(stop_traced, stack + sizeof stack, CLONE_VM, NULL);
    CHECK(child > 0 && waitpid(child, NULL, __WALL) == child);
    CHECK(ptrace(PTRACE_POKEDATA, child, &symbol->st_value, padding) == 0);
    CHECK(kill(child, SIGKILL) == 0 && waitpid(child, NULL, __WALL) == child);
}

static void use_vdso_at_every_place(void) {
    double monotonic = 0, used = 0;
    do {
        struct timespec resolution, expected;
        struct timeval day;
        unsigned long random[2] = {0};
        CHECK(clock_getres(CLOCK_MONOTONIC, &resolution) == 0 && syscall(SYS_clock_getres, CLOCK_MONOTONIC, &expected) == 0);
        if (resolution.tv_nsec != expected.tv_nsec) FAIL("the resolution is %ld ns", resolution.tv_nsec);
        long before = syscall(SYS_time, NULL);
        CHECK(gettimeofday(&day, NULL) == 0 && day.tv_sec >= before && time(NULL) >= before);
        CHECK(seconds(CLOCK_REALTIME_COARSE) >= before && seconds(CLOCK_MONOTONIC) >= monotonic);
        CHECK(getrandom(random, sizeof random, 0) == sizeof random && random[0] != random[1]);
        double now = seconds(CLOCK_PROCESS_CPUTIME_ID);
        if (now < used) FAIL("CPU time went back from %.3f to %.3f s", used, now);
        while ((used = seconds(CLOCK_PROCESS_CPUTIME_ID)) < now + 0.1) continue;
        monotonic = seconds(CLOCK_MONOTONIC);
    } while (step(""));
}

ROW(differs, "", "all functions of the vdso work where the kernel has another one") {
    disguise_vdso();
    use_vdso_at_every_place();
}

ROW(differs_after_exec, "", "the same in a program that was begun away, with that kernel's vdso") {
    if (!getenv("EXECUTED")) {
        char path[4096] = {0};
        CHECK(step("") && readlink("/proc/self/exe", path, sizeof path - 1) > 0 && setenv("EXECUTED", "1", 1) == 0);
        CHECK(execl(path, path, "differs_after_exec", NULL) == 0);
    }
    disguise_vdso();
    use_vdso_at_every_place();
}

ROW(unmapped, "", "a process without a vdso, as under Valgrind") {
    char line[512], *from, *to;
    struct rusage before = {0}, now;
    FILE *maps = fopen("/proc/self/maps", "r");
    while (fgets(line, sizeof line, maps))
        if (strstr(line, "[vdso]")) CHECK(sscanf(line, "%p-%p", &from, &to) == 2 && munmap(from, to - from) == 0);
    fclose(maps);
    while (step("")) {
        CHECK(getrusage(RUSAGE_SELF, &now) == 0 && !timercmp(&now.ru_utime, &before.ru_utime, <));
        while (getrusage(RUSAGE_SELF, &before) == 0 && before.ru_utime.tv_usec / 50000 == now.ru_utime.tv_usec / 50000)
            for (volatile int i = 0; i < 1000000; i++) continue;
    }
}

ROW(droppable, "", "droppable memory, as getrandom has it, stays usable and is wiped in a child") {
    char *state = mmap(NULL, PAGE, PROT_READ | PROT_WRITE, MAP_DROPPABLE | MAP_ANONYMOUS, -1, 0);
    if (state == MAP_FAILED) { /* before Linux 6.11 */
        state = mmap(NULL, PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
        CHECK(state != MAP_FAILED && madvise(state, PAGE, MADV_WIPEONFORK) == 0);
    }
    do {
        int status;
        *state = 1;
        pid_t child = fork();
        if (!child) _exit(*state);
        CHECK(waitpid(child, &status, 0) == child && status == 0);
    } while (step(""));
}
