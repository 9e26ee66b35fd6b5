/* A hash function whose unrolled loop keeps the optimiser busy for some tenths of a second. */
#include <stdint.h>

uint64_t mix(const uint64_t *words, uint64_t state)
{
#pragma GCC unroll 512
    for (int i = 0; i < 512; i++)
        state = (state << 5 | state >> 59) ^ words[i] / (i + PART);
    return state;
}
