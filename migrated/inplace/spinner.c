/* A thread that keeps one processor from running anything else; see machine_pause.py.
 *
 * Freestanding and position independent. It is written in C because it must end on time even if the interpreter's lock
 * belongs to a thread that it keeps from running.
 */
enum { PWRITE = 18, CLOCK_GETTIME = 228, CLOCK_MONOTONIC = 1, SECOND_NS = 1000000000 };

struct shared {
    long running, is_over, deadline_ns;
    long fd, undo_bytes; /* what to write at the deadline, before any other process can run again */
    char undo_text[16];
};

static long call(long number, long first, long second, long third) {
    register long fourth __asm__("r10") = 0;
    __asm__ volatile("syscall" : "+a"(number) : "D"(first), "S"(second), "d"(third), "r"(fourth) : "rcx", "r11", "memory");
    return number;
}

static long now_ns(void) {
    long time[2] = {0, 0};
    call(CLOCK_GETTIME, CLOCK_MONOTONIC, (long)time, 0);
    return time[0] * SECOND_NS + time[1];
}

static int is_paused(volatile struct shared *shared) { return now_ns() < shared->deadline_ns && !shared->is_over; }

static void undo(volatile struct shared *shared) {
    if (shared->undo_bytes) call(PWRITE, shared->fd, (long)shared->undo_text, shared->undo_bytes);
}

void *spin(volatile struct shared *shared) {
    __atomic_add_fetch(&shared->running, 1, __ATOMIC_SEQ_CST);
    while (is_paused(shared)) __builtin_ia32_pause();
    if (!shared->is_over) undo(shared);
    shared->is_over = 1;
    return 0;
}

/* Python could have to wait for the interpreter's lock between the test and the write. Returns 0 or an error number. */
long write_if_paused(volatile struct shared *shared, const char *text, long bytes) {
    if (!is_paused(shared)) return 0;
    long result = call(PWRITE, shared->fd, (long)text, bytes);
    if (!is_paused(shared)) undo(shared);
    return result < 0 ? -result : 0;
}
