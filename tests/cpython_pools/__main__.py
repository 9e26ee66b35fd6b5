"""Runs `python -m unittest ARGUMENT...` as under `mosrun --wide`, and moves each child of multiprocessing as it starts.

    python -m tests.cpython_pools PYTHON DIRECTORY ARGUMENT...

DIRECTORY holds the package `test` of that Python.  The exit status is that of unittest, or 1 if no child has moved.
"""

from __future__ import annotations

import argparse
import collections
import os
import sys
import time
from pathlib import Path

from omlab.cluster import Cluster
from omlab.node import Node
from omprotocol.errors import MosixError
from tests.support.clusters import ask, stay, wait_for_map
from tests.support.wide_python import AS_IF_WIDE

MOVED = "moved"


def _move(home: Node, pid: int) -> str:
    try:
        ask(home, "migrate", pid=pid, to=2)
    except MosixError as error:
        return f"not moved: {', '.join(map(str, error.causes)) or error.code}"
    return MOVED


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("python")
    parser.add_argument("directory", type=os.path.abspath)
    parser.add_argument("arguments", nargs=argparse.REMAINDER)
    options = parser.parse_args()
    *wide, path = AS_IF_WIDE
    argv = [*wide, f"{path}:{Path(__file__).parent}:{options.directory}", options.python, "-m", "unittest", "-v"]
    outcomes: collections.Counter[str] = collections.Counter()
    with Cluster(2, name=f"pools-{os.getpid()}") as cluster:
        home = cluster.nodes[1]
        wait_for_map(cluster)
        stay(*cluster.nodes.values())
        home.run(["sh", "-c", "mkdir /tmp/children; touch /tmp/log"], user="om")
        tests = home.popen([*argv, *options.arguments], user="om", directory="/tmp", stderr="/tmp/log")
        with tests, home.path_of("/tmp/log").open() as log:
            while tests.poll() is None:
                for new in home.path_of("/tmp/children").glob("*.new"):
                    outcomes[_move(home, int(new.stem))] += 1
                    new.rename(new.with_suffix(".moved"))
                print(log.read(), end="", flush=True)
                time.sleep(0.05)
            print(log.read(), *(f"{count} children {outcome}" for outcome, count in outcomes.items()), sep="\n")
            return tests.wait() or int(not outcomes[MOVED])


if __name__ == "__main__":
    sys.exit(main())
