"""The kinds of job.  Each has the steps 1 to STEPS, uses little CPU time, and always writes the same files.

Before step N a job writes its PID to $PACE/N.reached, and sleeps until the file $PACE/N exists.
"""

from pathlib import Path
from typing import NamedTuple

from tests.support.toolsets import PYTHON, PYTORCH, Toolset

SOURCES = Path(__file__).parent / "sources"
STEPS = 30


class PacedJob(NamedTuple):
    """`command` and `build` are for sh, in a copy of SOURCES.  `packages` are Debian's.

    `has_workers_away`: the processes that wait for a step are moved to a second node before the save.
    """

    name: str
    does: str
    command: str
    build: str = ""
    packages: tuple[str, ...] = ()
    tools: Toolset | None = None
    has_workers_away: bool = False


def _python(name: str, does: str, *packages: str, tools: Toolset | None = None) -> PacedJob:
    python = f"{tools.prefix if tools else '/usr'}/bin/python3"
    return PacedJob(name, does, f"{python} python_jobs.py {name}", packages=packages, tools=tools)


def _also_away(job: PacedJob) -> tuple[PacedJob, PacedJob]:
    return job, job._replace(
        name=f"{job.name}-away", does="the same, with workers on another node", has_workers_away=True
    )


_MPIRUN = "mpirun --oversubscribe -n 2"
_MPI = "mpicc -o ranks ranks.c", ("openmpi-bin", "libopenmpi-dev")
JOBS = (
    PacedJob(
        "c", "OpenMP, buffered output, a header that is rewritten", "./heat", "gcc -fopenmp -o heat heat.c", ("gcc",)
    ),
    PacedJob(
        "fortran", "direct-access and scratch files", "./records", "gfortran -o records records.f90", ("gfortran",)
    ),
    PacedJob("java", "a thread pool and `createTempFile`", "java Sums", "javac Sums.java", ("default-jdk-headless",)),
    PacedJob("r", "`mclapply`, with partial results in `tempfile()`", "Rscript samples.R", packages=("r-base-core",)),
    PacedJob("perl", "reads from a child, and writes through `gzip`", "perl counts.pl", packages=("perl",)),
    PacedJob("node", "an HTTP server and its client in one process", "node requests.js", packages=("nodejs",)),
    PacedJob("sort", "sorts through temporary files", "./rows | sort -S 400K -r -o sorted"),
    PacedJob("pipeline", "`awk`, `tee` and `xz`", "./rows | awk '{ print sum += $1 }' | tee sums | xz -1 >sums.xz"),
    PacedJob("make", "`make -j2` compiles and archives 30 files", "make -s -j2", packages=("make", "gcc")),
    PacedJob(
        "parallel",
        "GNU parallel, two at a time",
        "seq 30 | parallel -k -j2 './step {}; seq {}'",
        packages=("parallel",),
    ),
    PacedJob("xargs", "`xargs -P2`, a file for each task", "seq 30 | xargs -P2 -I{} sh -c './step {}; seq {} >part{}'"),
    PacedJob(
        "mktemp",
        "a script collects rows in a file of `mktemp`",
        "rows=$(mktemp); for n in $(seq 30); do ./step $n; echo $n >>$rows; done; cat $rows; rm $rows",
    ),
    PacedJob(
        "append",
        "a script opens its result with `>>` for each row",
        "for n in $(seq 30); do ./step $n; echo $n >>table; done",
    ),
    _python("numpy", "updates a `memmap` of 80 MB", "python3-numpy"),
    _python("hdf5", "updates an HDF5 file of 80 MB in place", "python3-h5py"),
    _python("netcdf", "adds records to a NetCDF file of 80 MB", "python3-netcdf4"),
    _python("sqlite", "transactions in a database of 80 MB"),
    _python("sqlite-wal", "the same with a write-ahead log"),
    _python("manager", "`multiprocessing`'s `Manager` and `SharedMemory`"),
    *_also_away(_python("fork", "a `Pool` by fork")),
    *_also_away(_python("spawn", "a `Pool` by spawn")),
    *_also_away(_python("forkserver", "a `Pool` by forkserver")),
    _python("executor", "Python 3.15's default `ProcessPoolExecutor`", tools=PYTHON),
    *_also_away(_python("joblib", "joblib's default workers, with a shared array", tools=PYTHON)),
    _python("dask", "a `LocalCluster` with two worker processes", tools=PYTHON),
    _python("pytorch", "training, with two loader processes", tools=PYTORCH),
    PacedJob("mpi", "Open MPI's `mpirun` with two ranks", f"{_MPIRUN} ./ranks", *_MPI),
    PacedJob("mpi-tcp", "the same over TCP", f"{_MPIRUN} --mca btl tcp,self ./ranks", *_MPI),
)
