"""What a second node does for Python's process pools, beside a running dask.

    python -m bench.pools [CASE...] [--kinds KIND...] [--ways WAY...] [--rounds N] [--short] [--gigabit] [--write]

A CASE is the beginning of the names in --list.  In the cases `balanced/` and `steady/`, the daemons have default
settings and decide by themselves; the time includes the pool's start and its moves.  In the others, workers are moved
by hand beforehand.

Each case runs at home, and then in each way: `plain`, under `mosrun --wide`, and on dask with half of its workers on
each node.  Home has one core, and the hosts share another.  Every run has new daemons, which know nothing of the
program.  Needs root and two idle cores.
"""

import argparse
import contextlib
import json
import os
import statistics
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from bench import pools_job, rig
from bench.page import update_rows
from bench.spread_jobs import PYTHON
from omlab.cluster import Cluster
from omlab.node import Node
from omlab.node_root import ORDINARY_HOME, ORDINARY_USER
from omlab.process import PIPE

KINDS, WAYS = ("pool", "executor", "joblib"), ("plain", "wide", "dask")
KB, MB = 10**3, 10**6
_JOB, _ERRORS = f"{ORDINARY_HOME}/pools_job.py", "/tmp/pools.log"
_QUEUE_S, _QUEUE_BYTES_PER_S = 0.00015, 125 * MB
"""Roughly what a task costs at home besides its work."""
_SHORT = 0.25
_NICE_OF_SHIMS = "-19"


class Tasks(NamedTuple):
    """Equal tasks that compute or sleep for `seconds`."""

    number: int
    seconds: float
    size_bytes: int
    mode: str = "spin"


class Case(NamedTuple):
    """`moved`: the workers that are moved by hand; None leaves that to the balancer.

    `shown`: the field of `Measured` that the manual gives instead of the speed-up.
    `is_wide`: each node stands for one with many processors.
    """

    phases: list[Tasks]
    moved: int | None = None
    workers: int = 4
    hosts: int = 1
    shown: str = ""
    is_wide: bool = False


class Measured(NamedTuple):
    """One run.  `busy`: how many workers were in a task, on average.  The last three fields are per task."""

    seconds: float
    tasks_per_s: float
    share_away: float
    busy: float
    returns: float
    home_cpu_ms: float
    host_cpu_ms: float
    host_packets: float


def lasting(total_s: float, task_s: float, size_bytes: int) -> Tasks:
    """Tasks that take about `total_s` on one core."""
    return Tasks(round(total_s / (task_s + _QUEUE_S + size_bytes / _QUEUE_BYTES_PER_S)), task_s, size_bytes)


CASES = {
    "away/10ms-1kB": Case([lasting(6, 0.01, KB)], moved=2),
    "away/100ms-1kB": Case([lasting(8, 0.1, KB)], moved=2),
    "away/100ms-1MB": Case([lasting(8, 0.1, MB)], moved=2),
    "rate": Case([Tasks(2000, 0.001, KB, "sleep")], moved=6, workers=8, shown="tasks_per_s"),
    "cost/1kB": Case([Tasks(400, 0, KB)], moved=2, workers=2),
    "cost/1MB": Case([Tasks(80, 0, MB)], moved=2, workers=2),
    "4x16": Case([Tasks(1600, 0.2, KB, "sleep")], moved=48, workers=64, hosts=3, shown="busy", is_wide=True),
    "balanced/whole": Case([Tasks(32, 0.3125, KB)]),
    "balanced/change-1ms": Case([lasting(6, 0.25, KB), lasting(14, 0.001, KB)]),
    "balanced/change-10MB": Case([lasting(6, 0.25, KB), lasting(14, 0.01, 10 * MB)]),
    **{
        f"steady/{size}-{task_ms:g}ms": Case([lasting(20, task_ms / 1000, size_bytes)])
        for size, size_bytes in (("100B", 100), ("1MB", MB), ("10MB", 10 * MB))
        for task_ms in (0.1, 1, 10, 30, 100, 1000)
    },
}
RunTasks = Callable[[Tasks], list[tuple[int, int]]]


@contextlib.contextmanager
def _pool(home: Node, argv: list[str]) -> Iterator[RunTasks]:
    with home.popen(argv, user=ORDINARY_USER, directory=ORDINARY_HOME, stdin=PIPE, stdout=PIPE, stderr=_ERRORS) as job:
        tasks_in, places_out = job.stdin, job.stdout
        assert tasks_in is not None
        assert places_out is not None
        with open(places_out.fileno(), closefd=False) as lines:

            def run(tasks: Tasks) -> list[tuple[int, int]]:
                tasks_in.write(" ".join(map(str, tasks)).encode() + b"\n")
                if not (line := lines.readline()):
                    raise RuntimeError(f"The pool has failed:\n{home.path_of(_ERRORS).read_text()}")
                return list(json.loads(line))

            yield run
        tasks_in.close()
        job.wait()


def _start_dask(cluster: Cluster, python: str, workers: int) -> None:
    """The servers end with the cluster."""
    nodes = list(cluster.nodes.values())
    worker = f"dask_worker tcp://{nodes[0].address}:{pools_job.DASK_PORT} --nthreads 1 --no-nanny --memory-limit 0"
    for node, server in [(nodes[0], "dask_scheduler"), *((nodes[i % len(nodes)], worker) for i in range(workers))]:
        options = f"--no-dashboard --dashboard-address {node.address}:0 {node.address}"
        rig.shell(node, f"setsid -f {python} {_JOB} {server} {options} >>dask.log 2>&1")


def _prepare_workers(cluster: Cluster, run: RunTasks, case: Case, moved: int) -> None:
    """Wait until all workers run, and move some of them."""
    warm_up = Tasks(2 * case.workers, 0.2, KB, "sleep")
    pids: set[int] = set()
    while len(pids) < case.workers:
        pids |= {pid for pid, _ in run(warm_up)}
    for node in cluster.nodes.values() if moved else ():
        node.run(["mosctl", "stay"])  # no earlier, or --wide would have no effect
    if case.is_wide:
        # On real nodes of many processors, a worker does not wait until all shims are idle.
        cluster.nodes[1].run(["renice", "--priority", _NICE_OF_SHIMS, "--user", ORDINARY_USER])
    for index, pid in enumerate(sorted(pids)[:moved]):
        rig.shell(cluster.nodes[1], f"migrate {pid} {2 + index % case.hosts}")
    run(warm_up)


def _counters(cluster: Cluster) -> tuple[float, float, float]:
    """The CPU milliseconds of home and of the hosts, and the packets that the hosts have sent."""
    home_ms, *hosts_ms = (1000 * rig.used_cpu_s(cluster, node) for node in cluster.nodes)
    hosts = list(cluster.nodes.values())[1:]
    lines = (line for host in hosts for line in Path(f"/proc/{host.init_pid}/net/dev").read_text().splitlines())
    return home_ms, sum(hosts_ms), sum(int(line.split()[10]) for line in lines if "eth1:" in line)


def measure(case: Case, kind: str, way: str, options: argparse.Namespace) -> Measured:
    """Run a case on a new cluster.  `way` is "home" or one of WAYS."""
    home_core, host_core = sorted(os.sched_getaffinity(0))[:2]
    cores = [str(home_core), *[str(host_core)] * case.hosts]
    with rig.nodes_on(cores, different_usr=not options.same_usr) as cluster, contextlib.ExitStack() as running:
        home, has_daemons = cluster.nodes[1], way in ("plain", "wide")
        for node in cluster.nodes.values():
            node.path_of(_JOB).write_text(Path(pools_job.__file__).read_text())
        if options.gigabit:
            rig.use_gigabit_links(cluster)
        if way == "dask":
            _start_dask(cluster, options.python, case.workers)
        elif has_daemons:
            running.enter_context(rig.daemons(cluster, options.config or ""))
        argv = [options.python, _JOB, "dask" if way == "dask" else kind, str(case.workers), home.address]
        run = running.enter_context(_pool(home, ["mosrun", "--wide", *argv] if way == "wide" else argv))
        if case.moved and way != "dask":
            _prepare_workers(cluster, run, case, case.moved if has_daemons else 0)
        elif way == "dask":
            run(Tasks(2 * case.workers, 0.2, KB, "sleep"))
        before, began = _counters(cluster), time.monotonic()
        are_away = [core != home_core for tasks in case.phases for _, core in run(tasks)]
        seconds, count = time.monotonic() - began, len(are_away)
        per_task = ((late - early) / count for early, late in zip(before, _counters(cluster), strict=True))
        busy = sum(tasks.number * tasks.seconds for tasks in case.phases) / seconds
        returns = home.log().count("balancer.return")
        return Measured(seconds, count / seconds, sum(are_away) / count, busy, returns, *per_task)


def _report(name: str, kind: str, options: argparse.Namespace) -> list[str]:
    """Print a row for each way.  Returns the row of the manual's table."""
    case, cells = CASES[name], dict.fromkeys(options.ways, "")
    if options.short:
        case = case._replace(phases=[one._replace(number=round(one.number * _SHORT)) for one in case.phases])
    ways = ["home", *(way for way in options.ways if way != "dask" or kind == options.kinds[0])]
    rounds = [{way: measure(case, kind, way, options) for way in ways} for _ in range(options.rounds)]
    for way in ways:
        speed_ups = [one["home"].seconds / one[way].seconds for one in rounds]
        medians = Measured(*map(statistics.median, zip(*(one[way] for one in rounds), strict=True)))
        figures = (f"{value:.2f}" for value in (statistics.median(speed_ups), min(speed_ups), *medians))
        _print_row(name, kind, way, *figures)
        if way in cells and case.shown:
            cells[way] = f"{getattr(medians, case.shown):.0f} {case.shown.replace('_', ' ')}"
        elif way in cells:
            cells[way] = f"{statistics.median(speed_ups):.2f}"
    return [f"`{name}`", kind, str(options.rounds), *cells.values()]


def _row(cells: Iterable[str]) -> str:
    return f"| {' | '.join(cells)} |"


def _print_row(*cells: str) -> None:
    print(_row(cells), flush=True)


def main() -> None:
    """Print a table with the medians of the rounds."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="*", default=["away", "balanced/whole", "rate"], metavar="CASE")
    parser.add_argument("--list", action="store_true", help="print the names of the cases")
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=["pool"], help="the libraries (pool)")
    parser.add_argument("--ways", nargs="+", choices=WAYS, default=["plain", "wide"], help="(plain wide)")
    parser.add_argument("--rounds", type=int, choices=range(1, 100), default=1, metavar="N", help="(1)")
    parser.add_argument("--short", action="store_true", help="a quarter of the tasks")
    parser.add_argument("--python", default=PYTHON, help=f"the interpreter, with joblib and dask ({PYTHON})")
    parser.add_argument("--write", action="store_true", help="renew these rows in docs/dev/measurements.md")
    rig.add_cluster_options(parser)
    options = parser.parse_args()
    if options.list:
        print(*CASES, sep="\n")
        return
    if unknown := [start for start in options.cases if not any(name.startswith(start) for name in CASES)]:
        parser.error(f"no case begins with {unknown[0]}; see --list")
    packages = {"python3-joblib": "joblib" in options.kinds, "python3-distributed": "dask" in options.ways}
    rig.require(parser, [name for name, is_needed in packages.items() if is_needed and options.python == PYTHON])
    columns = ["case", "kind", "way", "speed-up", "worst", *(name.replace("_", " ") for name in Measured._fields)]
    _print_row(*columns)
    _print_row(*["---"] * len(columns))
    names = [name for name in CASES if name.startswith(tuple(options.cases))]
    rows = [_report(name, kind, options) for name in names for kind in options.kinds]
    if options.write:
        head = ["case", "library", "rounds", *options.ways]
        command = f"python -m bench.pools {'--gigabit ' * options.gigabit}--ways {' '.join(options.ways)} --write"
        update_rows(command, "\n".join(map(_row, [head, ["---"] * len(head), *rows])), key_cells=2)


if __name__ == "__main__":
    main()
