"""Programs that make system calls and take signals without pause are moved at random, and notice nothing.

OPENMOSIX_STRESS_MOVES is the number of moves for all programs together; `make stress` sets it to 2000.
"""

import contextlib
import os
import random
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import PIPE, NodeProcess
from omprotocol.errors import MosixError
from tests.e2e.conftest import PROGRAMS, migrate, read_line
from tests.support.clusters import own_cluster, stay
from tests.support.placed_lab import send_signal
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
SCRIPT = """
trap : {signo}; echo ready; n=0
until [ -e stop ]; do
    n=$((n + 1)); word={command}; [ "$? $word" = "0 text $n" ] || {{ echo "wrong: '$word' in turn $n"; exit 1; }}
    echo $n >> log
done
{{ trap '' {signo}; :; }} 2> /dev/null  # bash warns if the signal is pending
seq $n | cmp - log && echo ok
"""
COMMANDS = {
    "calls": ["/tmp/restless"],
    "threads": ["/tmp/restless", "threads"],
    "children": ["/tmp/restless", "children"],
    "dash": ["dash", "-c", SCRIPT.format(signo=int(signal.SIGRTMIN), command="$(echo text $n)")],
    # bash 5.2 reports a syntax error in the trap if the signal arrives while it parses a $(...), on any machine.
    "bash": ["bash", "-c", SCRIPT.format(signo=int(signal.SIGRTMIN), command="`/bin/echo text $n | cat`")],
}
MOVES = -(-int(os.environ.get("OPENMOSIX_STRESS_MOVES", "25")) // len(COMMANDS))
MOVES_PER_RUN, RUNS_AT_ONCE = 20, 4
_PS = ["ps", "-Lu", "om", "-o", "pid,tid,ppid,stat,wchan:20,pending,comm"]
REFUSALS_IN_A_ROW_MAX = 20
"""A move may be refused because of what the program does at that moment."""


@pytest.fixture(scope="module")
def lab(run_label: str) -> Iterator[Cluster]:
    with own_cluster(3, f"{run_label}-restless") as cluster:
        stay(*cluster.nodes.values())
        program = cluster.nodes[1].path_of("/tmp/restless")
        subprocess.run(["cc", "-O2", "-pthread", "-o", program, PROGRAMS / "restless.c"], check=True)
        yield cluster
        logs = "".join(node.log() for node in cluster.nodes.values())
        assert "Traceback" not in logs, logs[logs.find("Traceback") - 500 :][:5000]


@contextlib.contextmanager
def signaled(home: Node, process: NodeProcess) -> Iterator[list[None]]:
    """Send the process SIGRTMIN every few milliseconds.  The list has an entry for each."""
    sent, is_over = list[None](), threading.Event()

    def send() -> None:
        while not is_over.wait(0.005):
            send_signal(home, process.pid, signal.SIGRTMIN)
            sent.append(None)

    sender = threading.Thread(target=send)
    sender.start()
    try:
        yield sent
    finally:
        is_over.set()
        sender.join()


def move_about(home: Node, process: NodeProcess, moves: int, chance: random.Random) -> list[str]:
    """Move the process so often, unless it ends.  Returns where it went, and what was refused."""
    place, history, refusals = "home", [], 0
    while moves and process.poll() is None:
        time.sleep(chance.uniform(0, 0.03))
        to = chance.choice([other for other in ("home", "2", "3") if other != place])
        try:
            migrate(home, process, to if to == "home" else int(to))
        except MosixError as error:
            history.append(f"not to {to}: {error}")
            refusals += 1
            assert refusals < REFUSALS_IN_A_ROW_MAX, history
        else:
            history.append(to)
            place, moves, refusals = to, moves - 1, 0
    return history


def harm_in_one_run(cluster: Cluster, command: list[str], moves: int, chance: random.Random) -> str:
    """What went wrong; empty if nothing did."""
    home = cluster.nodes[1]
    directory = home.run(["mktemp", "-d"], user="om").stdout.strip()
    with home.popen(command, user="om", stdin=PIPE, stdout=PIPE, stderr=PIPE, directory=directory) as process:
        assert read_line(process) == "ready"
        with signaled(home, process) as sent:
            history = move_about(home, process, moves, chance)
        home.path_of(f"{directory}/stop").touch()
        try:
            outcome: object = (*process.communicate(b"%d\n" % len(sent), 60), process.wait())
        except subprocess.TimeoutExpired:
            outcome = ["it hangs", *(node.run(_PS, check=False).stdout for node in cluster.nodes.values())]
    print(f"{outcome} after {history}\n", end="")
    return "" if outcome == (b"ok\n", b"", 0) else f"{outcome} after {history}"


@pytest.mark.parametrize("name", [slow(name) if name in ("children", "dash", "bash") else name for name in COMMANDS])
def test_no_move_harms_it(lab: Cluster, name: str) -> None:
    def run(done: int) -> str:
        return harm_in_one_run(lab, COMMANDS[name], min(MOVES_PER_RUN, MOVES - done), random.Random(f"{name} {done}"))

    with ThreadPoolExecutor(RUNS_AT_ONCE) as pool:
        assert list(filter(None, pool.map(run, range(0, MOVES, MOVES_PER_RUN)))) == []
