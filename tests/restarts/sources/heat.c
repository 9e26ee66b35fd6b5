#include "step.h"

enum { CELLS = 1000 };
static double heat[2][CELLS] = {{[CELLS / 2] = 1000}};

int main(void)
{
    FILE *frames = fopen("frames", "wb");

    for (int n = 1; n <= 30; n++) {
        double *old = heat[(n + 1) % 2], *new = heat[n % 2];

        step(n);
#pragma omp parallel for num_threads(2)
        for (int i = 1; i < CELLS - 1; i++)
            new[i] = (old[i - 1] + old[i] + old[i + 1]) / 3;
        rewind(frames);
        fwrite(&n, sizeof n, 1, frames);
        fseek(frames, 0, SEEK_END);
        fwrite(new, sizeof *new, CELLS, frames);
        printf("%d %f\n", n, new[CELLS / 2]);
    }
    return fclose(frames);
}
