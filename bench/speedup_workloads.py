"""The commands of `bench/speedup.py`: everyday parallel work, typed as a user would type it on one machine.

Each is a shell command that prints a digest of its results.  Sizes are in CPU seconds of the machine that runs them.
"""

from __future__ import annotations

import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial

from bench import projects
from bench.peers import DISTCC, OVER_SSH, PARALLEL, with_distcc
from bench.projects import C_COMPILER
from omlab.node import Node

POOL_S, TASKS = 10.0, 32
"""The CPU seconds of a pool's work, and the number of tasks in POOL and MCLAPPLY."""
_PYTHON_LOOP = "def work(x):\n    for _ in range({}): x = (x * 48271 + 1) % 2147483647\nwork(1)"
_R_LOOP = "compiler::cmpfun(function(x) for (i in seq_len({})) x <- (x * 48271 + 1) %% 2147483647)(1)"

SPIN = "BEGIN { x = ARGV[2]; for (i = 0; i < ARGV[1]; i++) x = (x * 48271 + 1) % 2147483647; print ARGV[2], x }"
POOL = """\
import concurrent.futures, multiprocessing, sys

def work(seed):
    for _ in range(int(sys.argv[2])):
        seed = (seed * 48271 + 1) % 2147483647
    return seed

if __name__ == "__main__":
    if sys.argv[1] == "joblib":
        import joblib
        print(joblib.Parallel(4)(map(joblib.delayed(work), range(32))))
    elif sys.argv[1] == "pool":
        print(multiprocessing.Pool(4).map(work, range(32), 1))
    else:
        print(list(concurrent.futures.ProcessPoolExecutor(4).map(work, range(32))))
"""
MCLAPPLY = """\
n <- as.numeric(commandArgs(TRUE)[1])
work <- function(x) { for (i in seq_len(n)) x <- (x * 48271 + 1) %% 2147483647; x }
print(unlist(parallel::mclapply(1:32, compiler::cmpfun(work), mc.cores = 4)))
"""
FILES = {"spin.awk": SPIN, "pool.py": POOL, "mclapply.R": MCLAPPLY}
"""Written into the working directory on every node."""


@dataclass(frozen=True)
class Workload:
    """A command and what it takes to run and judge it.

    `programs` names the processes that do its work.  `target` is the share of the limit's speed that is wanted.
    `needs` are Debian's packages, `install` puts its files into a node, and `peers` has the same work by other tools.
    """

    name: str
    command: str
    programs: tuple[str, ...]
    target: float | None = None
    needs: tuple[str, ...] = ()
    install: Callable[[Node], None] | None = None
    peers: dict[str, str] = field(default_factory=dict)


def workloads(scale: float) -> list[Workload]:
    """All workloads.  `scale` multiplies the amount of work, but not the length of a short job or a source file."""
    return [_make(), *_short_jobs(scale), *_pools(scale), *_other_builds(scale), *_unsuitable(scale)]


def _make() -> Workload:
    build = "rm -f lua/*/*.o; {} >&2; sha256sum lua/*/*.o"
    make = "make -s -C lua -j4"
    others = {DISTCC: build.format(with_distcc(make, 2))}
    return Workload("make", build.format(make), C_COMPILER, 0.95, ("make", "gcc"), projects.install_lua, others)


def _short_jobs(scale: float) -> Iterator[Workload]:
    awk_per_s = _per_second(["awk", SPIN, "{}", "1"])

    def jobs(length_s: float, count: float, target: float, *, has_peer: bool) -> Workload:
        numbers, job = f"seq {round(count)}", f"awk -f $PWD/spin.awk {round(awk_per_s * length_s)}"
        command = f"{numbers} | xargs -n1 -P4 {job} | sort -n"
        others = {PARALLEL: f"{numbers} | {OVER_SSH} {job} | sort -n"} if has_peer else {}
        return Workload(f"xargs-{length_s:g}s", command, ("awk",), target, peers=others)

    yield jobs(0.5, 24 * scale, 0.95, has_peer=True)
    yield jobs(0.05, 200 * scale, 0.85, has_peer=True)
    yield jobs(10 * scale, 4, 0.95, has_peer=False)


def _pools(scale: float) -> Iterator[Workload]:
    task_s = POOL_S * scale / TASKS
    task = round(_per_second(["/usr/bin/python3", "-c", _PYTHON_LOOP]) * task_s)
    for name, needs in (("pool", ()), ("executor", ()), ("joblib", ("python3-joblib",))):
        yield Workload(name, f"/usr/bin/python3 pool.py {name} {task}", ("python3",), 0.9, needs)
    r_task = round(_per_second(["Rscript", "-e", _R_LOOP], 20_000_000) * task_s) if shutil.which("Rscript") else 0
    yield Workload("mclapply", f"Rscript mclapply.R {r_task}", ("R",), 0.9, ("r-base-core",))


def _other_builds(scale: float) -> Iterator[Workload]:
    samples = " ".join(f"sample{number}_unittest" for number in range(1, min(10, round(10 * scale)) + 1))
    ninja = f"cd gtest; ninja -t clean >&2; ninja -j4 {samples} >&2; sha256sum googletest/sample*_unittest"
    cxx, needs = ("c++", "cc1plus", "as", "ld"), ("g++", "cmake", "ninja-build", "googletest")
    yield Workload("ninja", ninja, cxx, 0.85, needs, projects.install_googletest)
    cargo = "cd crates; rm -rf target; /usr/bin/cargo build -q -j4 --release --offline; sha256sum target/release/*.rlib"
    crates = partial(projects.install_crates, count=round(24 * scale))
    yield Workload("cargo", cargo, ("rustc",), None, ("cargo",), crates)


def _unsuitable(scale: float) -> Iterator[Workload]:
    """Work that a second node can hardly speed up, and must not slow down."""
    pipeline = f"seq {round(1e8 * scale)} | tr 0-9 a-j | cat | cksum"
    yield Workload("pipeline", pipeline, ("seq", "tr", "cat", "cksum"))
    configure = "cd hello; ./configure -q >&2; sha256sum config.h"
    yield Workload("configure", configure, (), None, ("make", "gcc"), projects.install_hello)
    tree = """find tree -type f | sort | xargs -n2000 -P4 sh -c 'sha256sum "$@" | cksum' sh | sort"""
    files = partial(projects.install_tree, files=round(100_000 * scale))
    yield Workload("tree", tree, ("find", "sort", "sha256sum"), install=files)


def _per_second(argv: list[str], count: int = 3_000_000) -> float:
    """How many rounds of its loop a command does in a second; "{}" stands for their number."""

    def seconds() -> float:
        began = time.monotonic()
        subprocess.run([word.replace("{}", str(count)) for word in argv], check=True, stdout=subprocess.DEVNULL)
        return time.monotonic() - began

    return count / min(seconds() for _ in range(3))
