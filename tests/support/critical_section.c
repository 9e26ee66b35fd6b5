/* A library whose caller spends nearly all its time inside a restartable sequence (rseq(2), x86-64, glibc 2.35). */
#include <signal.h>
#include <sys/rseq.h>

static volatile int is_signalled;

static void note_signal(int signo) { is_signalled = signo; }

void prepare(void) {
    signal(SIGUSR1, note_signal);
}

/* Spin until SIGUSR1. Returns how often the sequence ran on after its rseq_cs was cleared, instead of aborting. */
int spin_until_signal(void) {
    struct rseq *area = (struct rseq *)((char *)__builtin_thread_pointer() + __rseq_offset);
    int unprotected = 0;
    while (!is_signalled)
        __asm__ volatile(".pushsection .data\n.balign 32\n"
                         "0: .long 0, 0\n.quad 1f, 2f - 1f, 3f\n"
                         ".popsection\n"
                         "lea 0b(%%rip), %%rax\n"
                         "mov %%rax, %[section]\n"
                         "1: cmpq $0, %[section]\n"
                         "jne 1b\n"
                         "2: incl %[count]\n"
                         "jmp 3f\n"
                         ".long %c[signature]\n"
                         "3:"
                         : [section] "+m"(area->rseq_cs), [count] "+r"(unprotected)
                         : [signature] "i"(RSEQ_SIG)
                         : "rax", "cc", "memory");
    return unprotected;
}
