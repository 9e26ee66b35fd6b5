"""Jobs that work with the real Open MPI also work in the environments of `mosrun --wide` and `mosrun --mpi`."""

import os
import shlex
import subprocess

import pytest

from moscmd.mosctl.nproc import UsableProcessors
from moscmd.mpi_ranks import tcp_variables
from moscmd.wide import wide_variables

pytestmark = [pytest.mark.root, pytest.mark.needs("mpirun", "gcc", "ip")]

HOME = len(os.sched_getaffinity(0))
RANKS = HOME + 1
SUM = f"{RANKS * (RANKS - 1) // 2}"
NETWORK = """
ip link add name eth0 type veth peer name eth1
ip address add 10.9.0.1/24 dev eth0
for name in lo eth0 eth1; do ip link set $name up; done
"""
RANK = r"""
#include <stdio.h>
#include <stdlib.h>
extern char ompi_mpi_comm_world[], ompi_mpi_info_null[], ompi_mpi_int[], ompi_mpi_op_sum[];
int MPI_Init_thread(void *, void *, int, int *), MPI_Comm_rank(void *, int *), MPI_Finalize(void);
int MPI_Reduce(int *, int *, int, void *, void *, int, void *);
int MPI_Win_create(int *, long, int, void *, void *, void **), MPI_Win_fence(int, void *), MPI_Win_free(void **);
int MPI_Accumulate(int *, int, void *, int, long, int, void *, void *, void *);
int main(int count, char **words) {
    int level, rank, sum = 0;
    MPI_Init_thread(0, 0, count > 1 ? 3 : 0, &level); /* 3 is MPI_THREAD_MULTIPLE, which mpi4py asks for */
    MPI_Comm_rank(ompi_mpi_comm_world, &rank);
#ifdef WINDOW
    void *window;
    MPI_Win_create(&sum, sizeof sum, 1, ompi_mpi_info_null, ompi_mpi_comm_world, &window);
    MPI_Win_fence(0, window);
    MPI_Accumulate(&rank, 1, ompi_mpi_int, 0, 0, 1, ompi_mpi_int, ompi_mpi_op_sum, window);
    MPI_Win_fence(0, window);
    MPI_Win_free(&window);
#else
    MPI_Reduce(&rank, &sum, 1, ompi_mpi_int, ompi_mpi_op_sum, 0, ompi_mpi_comm_world);
#endif
    if (!rank) printf("%d %s", sum, getenv("OMPI_MCA_btl") ? "tcp" : "default");
    return MPI_Finalize();
}
"""


@pytest.fixture(scope="module")
def programs(tmp_path_factory):
    folder = tmp_path_factory.mktemp("ranks")
    for name in "window", "reduce":
        build = ["gcc", f"-D{name.upper()}", "-xc", "-", "-l:libmpi.so.40", "-o", folder / name]
        subprocess.run(build, input=RANK, text=True, check=True)
    return folder


@pytest.fixture
def run(programs, tmp_path):
    def run(option, command):
        environment = {"PATH": "/usr/bin:/bin:/usr/sbin", "HOME": str(tmp_path), "OMPI_MCA_mpi_yield_when_idle": "1"}
        environment |= {"OMPI_ALLOW_RUN_AS_ROOT": "1", "OMPI_ALLOW_RUN_AS_ROOT_CONFIRM": "1"}
        if option == "--mpi":
            environment |= tcp_variables(shlex.split(command), environment)
        else:
            environment |= wide_variables(UsableProcessors(RANKS, HOME, [2]), environment, shlex.split(command))
        words = ["unshare", "-n", "sh", "-ec", NETWORK + command]
        done = subprocess.run(words, env=environment, cwd=programs, capture_output=True, text=True, timeout=100)
        assert done.returncode == 0, done.stderr
        return done.stdout.split()

    return run


@pytest.mark.parametrize(
    ("option", "job", "transport"),
    [
        ("--wide", "./reduce", "tcp"),
        ("--wide", "./window threads", "default"),
        ("--wide", "--mca btl_tcp_if_exclude lo,docker0 ./reduce", "default"),
        ("--mpi", "--oversubscribe ./window", "tcp"),
        ("--mpi", "--oversubscribe --mca btl_tcp_if_exclude lo,docker0 ./reduce", "tcp"),
    ],
)
def test_a_job_gives_its_sum(run, option, job, transport):
    assert run(option, f"mpirun -n {RANKS} {job}") == [SUM, transport]


def test_open_mpi_starts_as_many_ranks_as_nproc_prints(run):
    assert run("--wide", "/usr/bin/mpirun -n $(nproc) echo rank") == 2 * RANKS * ["rank"]


@pytest.mark.parametrize(
    "command",
    [
        "/usr/bin/mpirun --map-by core:nooversubscribe -n 1 echo rank",
        "no=no; mpirun --map-by core:${no}oversubscribe -n 1 echo rank",  # only the wrapper sees it
    ],
)
def test_a_ban_on_oversubscribing_is_not_contradicted(run, command):
    assert run("--wide", command) == ["rank"]
