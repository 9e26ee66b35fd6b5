"""A move ends when a helper on either node stands still, although the link is alive.

All stalls are begun at once, so that the tests share the wait for STALL_S.
"""

import contextlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import pytest

from migrated.probe.progress import STALL_S
from omlab.node import Node
from omlab.process import PIPE
from tests.e2e.conftest import FIRST_POINTS_ONLY, migrate
from tests.support.clusters import configure, own_cluster
from tests.support.fault_lab import PYTHON, FaultLab, Program, held

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]

_SEIZE = """import ctypes, os, sys
pid, ptrace = int(sys.argv[1]), ctypes.CDLL(None).ptrace
assert ptrace(0x4206, pid, 0, 0) == ptrace(0x4207, pid, 0, 0) == 0
os.wait(), os.write(1, b'.')
while os.WIFSTOPPED(os.wait()[1]): pass
"""
"""Holds a process with PTRACE_SEIZE and PTRACE_INTERRUPT until it dies.  No SIGCONT ends that."""


@dataclass(frozen=True)
class Stall:
    """On a move from node `source` to `target`, `victim` on node `node` is stopped when its shim is at `step`."""

    source: int
    target: int
    node: int
    step: str
    victim: str
    ends_on: int
    is_seized: bool = False


StalledJob = tuple[Program, Callable[[], object]]
"""A program, and a function that lets the victim run again."""
STALLS = {
    "out-dump": Stall(1, 2, 1, "home-pages", "criu", 1),
    "out-dump-seized": Stall(1, 2, 1, "home-pages", "criu", 1, is_seized=True),
    "out-file-server": Stall(1, 2, 1, "home-dumped", "om-files", 1),
    "out-shim": Stall(1, 2, 2, "guest-prepare", "shim", 1),
    "out-release": Stall(1, 2, 2, "guest-gate", "criu", 1),
    "out-subreaper": Stall(1, 2, 2, "guest-gate", "subreaper", 1),
    "on-new-shim": Stall(2, 3, 3, "guest-prepare", "shim", 2),
    "on-subreaper": Stall(2, 3, 2, "guest-sending-on", "subreaper", 2),
    "on-subreaper-seized": Stall(2, 3, 2, "guest-sending-on", "subreaper", 2, is_seized=True),
    "back-shim": Stall(2, 1, 2, "guest-captured", "shim", 1),
}


def _descendants(node: Node, pid: int) -> list[int]:
    listed = "".join(one.read_text() for one in node.path_of(f"/proc/{pid}/task").glob("*/children"))
    return [one for child in map(int, listed.split()) for one in (child, *_descendants(node, child))]


def _find(lab: FaultLab, stall: Stall, shim: int, program: Program) -> int:
    node = lab.cluster.nodes[stall.node]
    if stall.victim == "shim":
        return shim
    if stall.victim == "om-files":
        return lab.file_server(shim)
    if stall.victim == "criu":
        return int(
            node.wait_for(lambda: {*lab.resting_criu(node, stall.step)} & {*_descendants(node, shim)}, "CRIU").pop()
        )
    for pid in _descendants(node, shim):
        status = dict(line.split(":", 1) for line in node.path_of(f"/proc/{pid}/status").read_text().splitlines())
        if int(status["NSpid"].split()[-1]) == program.pid:
            return int(status["PPid"])
    raise AssertionError("the body has no parent")


def _begin(lab: FaultLab, name: str, stall: Stall, cleanup: contextlib.ExitStack) -> StalledJob:
    node, program = lab.cluster.nodes[stall.node], cleanup.enter_context(Program(lab, name, quiet=True, user="om"))
    if stall.source != 1:
        migrate(lab.home, program.process, stall.source)
    with held(node, stall.step) as reached:
        program.move(stall.target)
        victim = str(_find(lab, stall, reached(), program))
        if not stall.is_seized:
            node.run(["kill", "-STOP", victim])
            return program, lambda: node.run(["kill", "-CONT", victim], check=False)
        tracer = cleanup.enter_context(node.popen([PYTHON, "-c", _SEIZE, victim], stdout=PIPE))
        cleanup.callback(tracer.kill)
        assert tracer.stdout is not None
        assert tracer.stdout.read(1) == b"."
        return program, tracer.kill


@pytest.fixture(scope="module")
def jobs(run_label: str) -> Iterator[dict[str, StalledJob]]:
    with own_cluster(3, f"{run_label}-stalls", start_daemon=False) as cluster:
        configure(cluster.nodes[1], FIRST_POINTS_ONLY)
        lab = FaultLab(cluster)
        with contextlib.ExitStack() as cleanup:
            yield {name: _begin(lab, name, stall, cleanup) for name, stall in STALLS.items()}
        lab.wait_clean()


@pytest.mark.slow
@pytest.mark.parametrize("name", STALLS)
def test_the_job_goes_on_once(jobs: dict[str, StalledJob], name: str) -> None:
    (program, release), stall = jobs[name], STALLS[name]
    assert program.mover is not None
    said = program.mover.result()
    if stall.target == stall.ends_on:
        assert said.returncode == 0, said.stderr
    else:
        assert "no progress for" in said.stderr
    assert program.answers(within_s=STALL_S)
    program.goes_on()
    assert (program.node() or 1) == stall.ends_on
    if stall.node == stall.source != 1:  # the stopped process served a running guest, so the test must continue it
        release()
        program.goes_on()
    if stall.step == "home-pages":  # the dump has left nothing in it
        migrate(program.lab.home, program.process, 3)
        program.goes_on()
    program.ends()
