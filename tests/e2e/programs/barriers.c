/* Four OpenMP threads that meet at a barrier every few microseconds, for as many rounds as the argument says. */

#include <stdio.h>
#include <stdlib.h>

int main(int argc, char **argv)
{
    unsigned long sum = 0;

    for (long round = argc > 1 ? atol(argv[1]) : 0; round > 0; round--) {
#pragma omp parallel for num_threads(4) reduction(+ : sum)
        for (unsigned long i = 1; i <= 8000; i++)
            sum += (i * i + round) % (i + 7);
    }
    printf("%lu\n", sum);
    return 0;
}
