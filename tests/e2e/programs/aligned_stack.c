/* aligned_stack [child]: holds 128 MiB, and waits for a byte with its stack pointer at the start of a page.
 * It then prints whether the memory is unchanged.  With an argument, a child does all that. */
#include <stdio.h>
#include <stdlib.h>
#include <sys/wait.h>
#include <unistd.h>

#define WORDS (16UL << 20)
#define FACTOR 0x9e3779b97f4a7c15UL

static void read_with_aligned_stack(void)
{
    char byte;
    long result = 0; /* also the number of read(2) */
    __asm__ volatile("mov %%rsp, %%rbx; sub $4096, %%rsp; and $-4096, %%rsp; syscall; mov %%rbx, %%rsp"
                     : "+a"(result) : "D"(0L), "S"(&byte), "d"(1L) : "rbx", "rcx", "r11", "memory");
}

int main(int argc, char **argv)
{
    if (argc > 1 && fork())
        return wait(NULL) < 0;
    volatile unsigned long *words = malloc(WORDS * sizeof *words);
    unsigned long wrong = 0;
    for (unsigned long at = 0; at < WORDS; at++)
        words[at] = at * FACTOR;
    puts("ready");
    fflush(stdout);
    read_with_aligned_stack();
    for (unsigned long at = 0; at < WORDS; at++)
        wrong += words[at] != at * FACTOR;
    puts(wrong ? "wrong" : "ok");
    return 0;
}
