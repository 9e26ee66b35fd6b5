"""MPI ranks that compute in steps and add up after each."""

from mpi4py import MPI

world, total = MPI.COMM_WORLD, 0
for step in range(40):
    total += world.allreduce(sum(range(world.rank + step, 2_000_000)))
if world.rank == 0:
    print(total)
