"""The commands of `bench/speedup.py`: everyday parallel work, typed as a user would type it on one machine.

Each is a shell command that prints a digest of its results.  Sizes are in CPU seconds of the machine that runs them.
"""

from __future__ import annotations

import shutil
import subprocess
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path

SSH_PORT = 2222
DISTCC, PARALLEL = "distcc", "parallel over ssh"
SOURCE_PACKAGE = "lua5.4"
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
    """`target`: the share of the limit's speed that is wanted.  `peers`: the same work by other tools, by name."""

    name: str
    command: str
    target: float | None = None
    needs: tuple[str, ...] = ()
    peers: dict[str, str] = field(default_factory=dict)


def workloads(scale: float, all_tools: bool = False) -> list[Workload]:
    """All workloads.  `scale` multiplies the amount of work, but not the length of a short job.

    GNU parallel runs only the jobs of 0.5 s, unless `all_tools` is set.
    """
    awk_per_s = _per_second(["awk", SPIN, "{}", "1"])
    task_s = POOL_S * scale / TASKS
    task = round(_per_second(["/usr/bin/python3", "-c", _PYTHON_LOOP]) * task_s)
    r_task = round(_per_second(["Rscript", "-e", _R_LOOP], 20_000_000) * task_s) if shutil.which("Rscript") else 0
    build = "rm -rf lua && mkdir lua && tar -xf source.tar.gz -C lua --strip-components=1 && cd lua/src && {}"
    build += " && sha256sum *.o"
    distcc = "DISTCC_HOSTS='localhost/2 node2/2' DISTCC_FALLBACK=0 make -s -j4 o CC='distcc gcc' >&2"

    def jobs(length_s: float, count: int, target: float | None) -> Workload:
        job = f"awk -f $PWD/spin.awk {round(awk_per_s * length_s)}"
        over_ssh = f"parallel --will-cite -M -S 2/:,'2/ssh -F {{work}}/ssh_config node2' {job}"
        command = f"seq {count} | xargs -n1 -P4 {job} | sort -n"
        peers = {PARALLEL: f"seq {count} | {over_ssh} | sort -n"} if all_tools or length_s == 0.5 else {}
        return Workload(f"xargs-{length_s:g}s", command, target, peers=peers)

    return [
        Workload(
            "make", build.format("make -s -j4 o CC=gcc >&2"), 0.85, ("make", "gcc"), {DISTCC: build.format(distcc)}
        ),
        Workload("pool", f"/usr/bin/python3 pool.py pool {task}", 0.90),
        Workload("executor", f"/usr/bin/python3 pool.py executor {task}", 0.90),
        Workload("joblib", f"/usr/bin/python3 pool.py joblib {task}", 0.90, ("python3-joblib",)),
        jobs(10 * scale, 4, 0.95),
        jobs(0.5, round(24 * scale), 0.75),
        jobs(0.05, round(100 * scale), None),
        Workload("mclapply", f"Rscript mclapply.R {r_task}", 0.90, ("r-base-core",)),
        Workload("pipeline", f"seq {round(1e8 * scale)} | tr 0-9 a-j | cat | cksum"),
    ]


def download_source(into: Path) -> Path:
    """The upstream tarball of SOURCE_PACKAGE, from the machine's Debian mirror.  Leaves apt's own state alone."""
    if not (found := list(into.glob(f"{SOURCE_PACKAGE}_*.orig.tar.gz"))):
        query = ["apt-get", "indextargets", "--format", "$(REPO_URI) $(RELEASE)", "Label: Debian", "Component: main"]
        mirror = min(subprocess.run(query, check=True, capture_output=True, text=True).stdout.splitlines(), key=len)
        into.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory() as state:
            Path(state, "lists/partial").mkdir(parents=True)
            Path(state, "mirror.list").write_text(f"deb-src {mirror} main\n")
            places = {"Etc::SourceList": "/dev/null", "Etc::SourceParts": state, "State::Lists": f"{state}/lists"}
            apt = ["apt-get", "-qq", "-oAPT::Sandbox::User=root", f"-oDir::Cache={state}"]
            apt += [f"-oDir::{name}={path}" for name, path in places.items()]
            subprocess.run([*apt, "update"], check=True)
            subprocess.run([*apt, "source", "--download-only", SOURCE_PACKAGE], check=True, cwd=into)
        found = list(into.glob(f"{SOURCE_PACKAGE}_*.orig.tar.gz"))
    return found[0]


def _per_second(argv: list[str], count: int = 3_000_000) -> float:
    """How many rounds of its loop a command does in a second; "{}" stands for their number."""

    def seconds() -> float:
        began = time.monotonic()
        subprocess.run([word.replace("{}", str(count)) for word in argv], check=True, stdout=subprocess.DEVNULL)
        return time.monotonic() - began

    return count / min(seconds() for _ in range(3))
