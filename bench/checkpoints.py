"""What a checkpoint costs, beside `criu dump` and `criu restore` of the same job.

    python -m bench.checkpoints [--rounds N] [--sizes MIB,...] [--directory DIRECTORY] [--alone] [--write]

The job fills its memory with random bytes, and then keeps 4 MiB of it hot.  The times are those of the whole commands,
until the job has ended, or runs again.  A checkpoint is durable then, and CRIU's images are not, so they are also timed
with a sync.  Both restarts read from the page cache.  "stop" is the longest gap in the job's own clock readings during
a save after which it runs on.  "memory" is the largest resident size of the shim, the writer or the restarter, during
that save and the restart from it.  The rounds are interleaved, and the table shows medians.  Needs root, two idle
cores, and twice the job's size on the disk.
"""

import argparse
import contextlib
import os
import shutil
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait

from bench.page import markdown_table, publish
from bench.spread_jobs import PYTHON
from migrated.criu.locate import find_criu
from omlab.cluster import Cluster
from omlab.node import Node
from omlab.node_root import ORDINARY_USER
from omlab.process import NULL, NodeProcess

_TIMEOUT_S, _SAMPLE_S = 900.0, 0.2
_JOB = """
import os, sys, time
piece = os.urandom(1 << 20)
memory = bytearray(piece) * int(sys.argv[1])
open("ready", "w").close()
last, longest = time.monotonic(), 0.0
while not os.path.exists("end"):
    memory[: 4 << 20 : 4096] = memory[: 4 << 20 : 4096]
    time.sleep(0.005)
    last, longest = (now := time.monotonic()), max(longest, now - last)
with open("longest", "w") as file:
    print(longest, file=file)
open("ended", "w").close()
sys.exit(any(memory[at : at + (1 << 20)] != piece for at in range(0, len(memory), 1 << 20)))
"""
_Figures = dict[str, float]


class _Place:
    """An empty directory of the user in the node, with the job running in it."""

    def __init__(self, node: Node, directory: str, job: NodeProcess) -> None:
        self.node, self.directory, self.job, self.path = node, directory, job, node.path_of(directory)

    def time_s(self, *argv: str, user: str | None = None) -> float:
        began = time.monotonic()
        self.node.run(list(argv), user=user, directory=self.directory, timeout_s=_TIMEOUT_S)
        return time.monotonic() - began

    def restart_s(self, *argv: str, user: str | None = None) -> float:
        """Until the job runs.  Raises if its memory has changed."""
        (self.path / "end").touch()
        began_s = time.time()
        self.time_s(*argv, user=user)
        return (self.path / "ended").stat().st_mtime - began_s


@contextlib.contextmanager
def _running(node: Node, top: str, size_mib: int, user: str | None) -> Iterator[_Place]:
    directory = f"{top}/job"
    node.run(["install", "-d", "-o", ORDINARY_USER, directory])
    argv = ["setsid", "--wait", PYTHON, "-c", _JOB, str(size_mib)]
    try:
        with node.popen(argv, user=user, directory=directory, stdin=NULL, stdout=NULL, stderr=NULL) as job:
            node.wait_for(node.path_of(f"{directory}/ready").exists, "the job", _TIMEOUT_S)
            yield _Place(node, directory, job)
    finally:
        shutil.rmtree(node.path_of(directory))


def _job_pid(place: _Place) -> str:
    return place.node.run(["pgrep", "--newest", "--full", "memory = bytearray"]).stdout.strip()


def _with_criu(place: _Place) -> _Figures:
    criu = find_criu().command()
    (images := place.path / "images").mkdir()
    dump_s = place.time_s(*criu, "dump", "-D", "images", "-t", _job_pid(place))
    sync_s = place.time_s("sh", "-c", "sync images/* images")
    place.job.wait()
    size = sum(one.stat().st_size for one in images.iterdir())
    restart_s = place.restart_s(*criu, "restore", "-D", "images")
    return {"criu save": dump_s, "criu durable": dump_s + sync_s, "criu restart": restart_s, "criu size": size}


def _with_checkpoint(place: _Place) -> _Figures:
    save_s = place.time_s("migrate", _job_pid(place), "chkexit", "saved", user=ORDINARY_USER)
    place.job.wait()
    restart_s = place.restart_s("mosrun", "--restart", "saved", user=ORDINARY_USER)
    return {"save": save_s, "restart": restart_s, "size": (place.path / "saved").stat().st_size}


def _helper_peaks_kib(node: Node) -> Iterator[int]:
    """Until the end of its restore the job has the name of its parent, the restarter, and is left out."""
    for pid in node.processes():
        with contextlib.suppress(OSError, KeyError):  # it has ended
            own = _status(node, pid)
            is_writer = b"checkpoint.main" in node.path_of(f"/proc/{pid}/cmdline").read_bytes()
            is_restarter = own["Name"] == "om-restart" and _status(node, int(own["PPid"]))["Name"] != "om-restart"
            if is_writer or is_restarter or own["Name"] == "om-home":
                yield int(own["VmHWM"].split()[0])


def _status(node: Node, pid: int) -> dict[str, str]:
    lines = node.path_of(f"/proc/{pid}/status").read_text().splitlines()
    return {name: value.strip() for name, _, value in (line.partition(":") for line in lines)}


def _running_on(place: _Place) -> _Figures:
    peak_kib = 0
    with ThreadPoolExecutor(1) as pool:
        figures = pool.submit(_save_and_force, place)
        while wait([figures], _SAMPLE_S).not_done:
            peak_kib = max([peak_kib, *_helper_peaks_kib(place.node)])
    return figures.result() | {"memory": peak_kib * 1024}


def _save_and_force(place: _Place) -> _Figures:
    periodic_s = place.time_s("migrate", _job_pid(place), "checkpoint", "saved", user=ORDINARY_USER)
    (place.path / "end").touch()
    place.job.wait()
    stop_s = float((place.path / "longest").read_text())
    place.restart_s("mosrun", "--restart", "saved", "--force", user=ORDINARY_USER)
    return {"periodic": periodic_s, "stop": stop_s}


def _rows(size_mib: int, medians: _Figures) -> Iterator[list[str]]:
    for what, ours, theirs in (
        ("save", "save", "criu save"),
        ("save, and CRIU's with a sync", "save", "criu durable"),
        ("restart", "restart", "criu restart"),
        ("size", "size", "criu size"),
        ("save of a job that runs on", "periodic", ""),
        ("its stop", "stop", ""),
        ("memory of the largest helper", "memory", ""),
    ):
        cells = [f"{size_mib} MiB", what, _shown(ours, medians)]
        if theirs in medians:
            yield [*cells, _shown(theirs, medians), f"{medians[ours] / medians[theirs]:.2f}"]
        elif theirs != "criu durable":
            yield [*cells, "", ""]


def _shown(name: str, medians: _Figures) -> str:
    return f"{medians[name] / 1e6:.0f} MB" if name.endswith(("size", "memory")) else f"{medians[name]:.2f} s"


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(prog="python -m bench.checkpoints", description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=5, help="default: 5")
    parser.add_argument("--sizes", type=lambda text: [int(one) for one in text.split(",")], default=[1024])
    parser.add_argument(
        "--directory", default="/opt", help="for the files; not below /tmp, /var or /home (default: /opt)"
    )
    parser.add_argument("--alone", action="store_true", help="without CRIU, to see how the cost grows with the size")
    parser.add_argument("--write", action="store_true", help="renew the table in docs/dev/measurements.md")
    options = parser.parse_args()
    if options.rounds < 1 or min(options.sizes) < 4:
        parser.error("--rounds must be at least 1, and --sizes at least 4")
    if os.geteuid() != 0:
        parser.error("this needs root")
    rows: list[list[str]] = []
    with tempfile.TemporaryDirectory(dir=options.directory) as top, Cluster(1) as cluster:
        os.chmod(top, 0o755)
        node, ways = cluster.nodes[1], [*([] if options.alone else [_with_criu]), _with_checkpoint, _running_on]
        for size_mib in options.sizes:
            figures: dict[str, list[float]] = defaultdict(list)
            for number in range(options.rounds):
                for way in reversed(ways) if number % 2 else ways:
                    user = None if way is _with_criu else ORDINARY_USER  # CRIU may lack the right to another's limits
                    with _running(node, top, size_mib, user) as place:
                        for name, value in way(place).items():
                            figures[name].append(value)
            rows += _rows(size_mib, {name: statistics.median(values) for name, values in figures.items()})
    publish(parser.prog, markdown_table(("memory", "", "checkpoint", "CRIU", "ratio"), rows), writes=options.write)


if __name__ == "__main__":
    main()
