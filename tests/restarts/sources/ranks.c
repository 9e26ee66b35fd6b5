#include <mpi.h>

#include "step.h"

int main(int argc, char **argv)
{
    int rank;
    long own = 1, other, sum;

    MPI_Init(&argc, &argv);
    MPI_Comm_rank(MPI_COMM_WORLD, &rank);
    for (int n = 1; n <= 30; n++) {
        MPI_Request sending;

        /* The message is on its way while the ranks wait. */
        MPI_Isend(&own, 1, MPI_LONG, 1 - rank, n, MPI_COMM_WORLD, &sending);
        step(n);
        MPI_Recv(&other, 1, MPI_LONG, 1 - rank, n, MPI_COMM_WORLD, MPI_STATUS_IGNORE);
        MPI_Wait(&sending, MPI_STATUS_IGNORE);
        own = 2 * other + rank + n;
        MPI_Allreduce(&own, &sum, 1, MPI_LONG, MPI_SUM, MPI_COMM_WORLD);
        if (rank == 0)
            printf("%d %ld\n", n, sum);
    }
    return MPI_Finalize();
}
