"""Every cause of a recall, in every state of a job, moved and placed.  programs/crossed.c has the causes and states.

`make test` runs a seeded part, in which each cause and each state appears.  OPENMOSIX_CROSS_SEED chooses another.
"""

# ruff: noqa: F811 - the fixtures are imported

import contextlib
import errno
import functools
import itertools
import os
import random
import re
import subprocess
from collections.abc import Iterator
from typing import NamedTuple

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from omlab.node_root import ORDINARY_UID
from omlab.process import PIPE
from omprotocol.home_marker import MARKER_PID
from tests.e2e.conftest import PROGRAMS, read_line, start
from tests.e2e.placement.test_placed_jobs import USER, jobs, lab  # noqa: F401
from tests.support.clusters import ask, stay
from tests.support.placed_lab import wait_until_placing

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse, pytest.mark.needs("gcc")]
SOURCE, TOP = PROGRAMS / "crossed.c", "/tmp/crossed"
CAUSES, STATES = (
    re.findall(r"NAMED\((\w+)\)", table) for table in re.findall(r"\[] = {(.*?)};", SOURCE.read_text(), re.S)
)
SIX, FAILS_FIRST = "six_at_once", "fails_first"
"""Further states, which the test brings about."""
RECALLING = "shared_memory", "shared_descriptors", "waiting_parent"
"""A job comes home before it enters these states."""
OPTIONAL = "io_uring", "precaution"
"""These calls do not wait for a recall that fails."""
WRONG = re.compile(r"Traceback|process\.(lost|recovered|waiting_for_host)|not_moved")
_numbers = itertools.count()


class Cell(NamedTuple):
    cause: str
    state: str
    way: str

    @property
    def exists(self) -> bool:
        """An exec leaves no memory to share, and a placed job comes home before it has mapped a file shared."""
        if self.way == "placed" and ("dormant" in self.cause + self.state or self.cause == "opened_file"):
            return False
        return not (self.state == FAILS_FIRST and self.cause in OPTIONAL)


def seeded_part(cells: list[Cell], seed: int) -> set[Cell]:
    """Few cells that have each cause and each state, but for the costly one that `FINDERS` has."""
    shuffled, chosen = [cell for cell in random.Random(seed).sample(cells, len(cells)) if cell.state != SIX], set()
    for is_new in (all, any):
        for cell in shuffled:
            if is_new((all(one.cause != cell.cause for one in chosen), all(one.state != cell.state for one in chosen))):
                chosen.add(cell)
    return chosen


CELLS = [
    cell
    for cell in itertools.starmap(Cell, itertools.product(CAUSES, (*STATES, SIX, FAILS_FIRST), ("moved", "placed")))
    if cell.exists
]
FINDERS = {Cell("hpc_tree", SIX, "placed"), Cell("device", SIX, "placed"), Cell("dormant_memory", "in_vfork", "moved")}
QUICK = FINDERS | seeded_part(CELLS, int(os.environ.get("OPENMOSIX_CROSS_SEED", "1")))


@pytest.fixture(scope="module")
def home(lab: Cluster) -> Iterator[Node]:
    """It has the program, and a process that keeps the file "used" open."""
    stay(node := lab.nodes[1])  # a crowded home would learn the program, and place the runs that are to start at home
    node.run(["sh", "-ec", f"mkdir {TOP}; echo > {TOP}/used"], user=USER)
    options = "-O1", "-pthread", f"-DMARKER_PID={MARKER_PID}"
    subprocess.run(["gcc", *options, SOURCE, "-o", node.path_of(f"{TOP}/crossed")], check=True)
    node.path_of("/run/openmosix/fault-points").mkdir(exist_ok=True)
    with start(node, "sh", "-c", f"exec 3<> {TOP}/used; echo ready; read end", user=USER):
        wait_until_placing(node)
        yield node


class Job:
    """A run of the program, which is ready and on its host, unless the cell's way is "at home"."""

    def __init__(self, home: Node, cell: Cell, stack: contextlib.ExitStack) -> None:
        self._home, self._cell = home, cell
        self._folder = f"{TOP}/{next(_numbers)}"
        (folder := home.path_of(self._folder)).mkdir()
        (folder / "own").write_bytes(b"\0")
        for path in folder, folder / "own":
            os.chown(path, ORDINARY_UID, ORDINARY_UID)
        prefix = ["mosrun", "-2"] * (cell.way == "placed")
        argv = [*prefix, f"{TOP}/crossed", cell.cause, cell.state if cell.state in STATES else "alone"]
        self._process = home.popen(argv, user=USER, stdin=PIPE, stdout=PIPE, directory=self._folder)
        stack.callback(self._process.close)
        self.pid = int(read_line(self._process).removeprefix("ready "))
        assert (self.pid in jobs(home)) == (cell.way == "placed")
        if cell.way == "moved":
            ask(home, "migrate", pid=self.pid, to=2)

    def go_on(self) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(b"\n")

    @contextlib.contextmanager
    def unable_to_return(self) -> Iterator[None]:
        """Each restore in place fails at its last step."""
        (fault := self._home.path_of(f"/run/openmosix/fault-points/home-return-{self.pid}.fails")).touch()
        try:
            yield
        finally:
            fault.unlink()

    def fail_a_recall(self) -> None:
        with self.unable_to_return():
            self.go_on()
            assert int(read_line(self._process)) == errno.EREMOTE

    def serve(self, stack: contextlib.ExitStack) -> None:
        """Do the part of the cause that another process has."""
        if self._cell.cause == "opened_file":
            self._home.wait_for(self._home.path_of(f"{self._folder}/mapped").exists, "the mapping")
            stack.enter_context(self._home.popen(["sh", "-c", "printf x 1<> own"], user=USER, directory=self._folder))

    def has_failed_to_return(self) -> bool:
        return bool(re.search(rf"pid={self.pid} .*a fault point is set", self._home.log()))

    def outcome(self) -> tuple[list[str], int]:
        """Its places before and after the cause, the errno of that, and its status."""
        return read_line(self._process).split(), self._process.wait()


def outcomes(home: Node, cell: Cell) -> list[tuple[list[str], int]]:
    with contextlib.ExitStack() as stack:
        started = [Job(home, cell, stack) for _ in range(6 if cell.state == SIX else 1)]
        first, fails_first = started[0], cell.state == FAILS_FIRST
        if cell.state == "after_failure":
            first.fail_a_recall()
        with first.unable_to_return() if fails_first else contextlib.nullcontext():
            for job in started:
                job.go_on()
            for job in started:
                job.serve(stack)
            if fails_first:
                home.wait_for(first.has_failed_to_return, "a failed attempt")
        return [job.outcome() for job in started]


@functools.cache
def error_at_home(home: Node, cause: str) -> str:
    (((*places, error), status),) = outcomes(home, Cell(cause, "alone", "at home"))
    assert (places, status) == (["home", "home"], 0)
    return error


@pytest.mark.parametrize(
    "cell", [pytest.param(cell, id="-".join(cell), marks=[pytest.mark.slow] * (cell not in QUICK)) for cell in CELLS]
)
def test_a_recall_arrives(lab: Cluster, home: Node, cell: Cell) -> None:
    logged = [len(node.log()) for node in lab.nodes.values()]
    found = outcomes(home, cell)
    logs = "".join(node.log()[start:] for node, start in zip(lab.nodes.values(), logged, strict=True))
    expected = ["home" if cell.state in RECALLING else "away", "home", error_at_home(home, cell.cause)], 0
    assert found == [expected] * len(found), logs
    assert not WRONG.search(logs), logs
    assert logs.count("home.recall_failed") == (cell.state == "after_failure"), logs


@pytest.mark.parametrize("sanitizer", ["address", pytest.param("leak", marks=pytest.mark.slow)])
def test_a_script_that_is_away_runs_a_sanitized_program(home: Node, sanitizer: str) -> None:
    """Its leak check starts a task that shares its memory, and traces it from there."""
    command = "gcc", f"-fsanitize={sanitizer}", "-xc", "-", "-o", home.path_of(f"{TOP}/{sanitizer}")
    subprocess.run(command, input=b"int main(void) { return 7; }", check=True)
    logged, script = len(home.log()), f"echo ready; read go; {TOP}/{sanitizer}; exit $?"
    with start(home, "sh", "-c", script, user=USER) as shell:
        ask(home, "migrate", pid=shell.pid, to=2)
        assert shell.stdin is not None
        shell.stdin.write(b"\n")
        assert shell.wait() == 7
    home.wait_for(lambda: "neither a thread nor a separate process" in home.log()[logged:], "the recall's cause")
    assert not WRONG.search(home.log()[logged:])
