"""Runs one program twice in the same directory: once unmoved, and once moved from node to node while it works."""

import hashlib
import json
import re
import time
from collections.abc import Callable
from difflib import unified_diff
from pathlib import Path
from subprocess import TimeoutExpired

import msgspec

from omlab.node import Node
from omlab.process import NodeProcess
from tests.real.programs import SOURCES, Program

USER = "om"
DIRECTORY = "/home/user/real"
WAY: tuple[int | str, ...] = (2, 3, "home")
SHARE = 0.15
"""The share of the unmoved run's work that is done on each node before the next move."""
MOVE_TIMEOUT_S = 150.0
RUN_TIMEOUT_S = 400.0
_POLL_S = 0.05
_LINES_SHOWN = 12


class Outcome(msgspec.Struct):
    """`same`: every move succeeded and the results equal those of the unmoved run.  `text`: why not, or how it ran."""

    name: str
    same: bool
    text: str


class Result(msgspec.Struct):
    """The outputs of a run, the CPU time it took, and the report of its moves."""

    status: int
    said: str
    files: dict[str, str]
    used_s: float
    told: str


class Restarted(msgspec.Struct):
    """The report on a program that has ended as another process."""

    told: str
    status: int


Travel = Callable[[dict[int, Node], NodeProcess, float], str | Restarted]
"""Moves a running program, given the seconds that its unmoved run took, and returns a report."""


class Failed(Exception):
    """Ends the run early, with a text for the table."""


def there_and_back(nodes: dict[int, Node], process: NodeProcess, used_s: float) -> str:
    """Move the program along WAY, each time after a share of its work.  Blocks; raises Failed if refused or stalled."""
    home = where = nodes[1]
    for to in WAY:
        _until_used(where, _here(where, process), used_s * SHARE, f"it could be moved to {to}")
        refused = migrate(home, process.pid, to)
        if refused:
            status = process.wait(RUN_TIMEOUT_S)
            raise Failed(f"not moved to {to}: {refused} (status {status}, {used_s:.1f} s of work)")
        where = home if to == "home" else nodes[int(to)]
    return f"{used_s:.1f} s of work"


def journey(nodes: dict[int, Node], program: Program, travel: Travel = there_and_back) -> Outcome:
    """Run `program` unmoved and moved.  Blocks for about a minute; failures are returned, not raised."""
    try:
        alone = _run(nodes, program, lambda _: "")
        if alone.status != 0:
            raise Failed(f"fails without being moved, status {alone.status}: {_last_words(nodes[1], program)}")
        moved = _run(nodes, program, lambda process: travel(nodes, process, alone.used_s))
        difference = _difference(alone, moved)
        if difference:
            raise Failed(f"{difference} differs ({moved.told}): {_last_words(nodes[1], program)}")
    except (Failed, OSError, TimeoutError, TimeoutExpired) as error:
        return Outcome(program.name, False, str(error))
    return Outcome(program.name, True, moved.told)


def _run(nodes: dict[int, Node], program: Program, disturb: Callable[[NodeProcess], str | Restarted]) -> Result:
    home, place = nodes[1], f"{DIRECTORY}/{program.name}"
    home.run(["sh", "-c", f"rm -rf {place} && mkdir -p {place}"], user=USER)
    for name in program.sources:
        home.run(["tee", f"{place}/{name}"], user=USER, data=(SOURCES / name).read_bytes())
    if program.before:
        done = home.run(["sh", "-c", program.before], user=USER, directory=place, check=False, timeout_s=120)
        if done.returncode:
            raise Failed(f"cannot be prepared: {done.stderr.strip()[-200:]}")
    command = f"exec {program.command} >>said.out 2>>said.err"
    with home.popen(["sh", "-c", command], user=USER, directory=place) as process:
        told = disturb(process)
        used_s = 0.0
        while process.poll() is None:
            used_s = max(used_s, _used_s(home, process.pid))
            time.sleep(_POLL_S)
        status = process.wait(RUN_TIMEOUT_S)
    if isinstance(told, Restarted):
        told, status = told.told, told.status
    text = home.path_of(f"{place}/said.out").read_text() + home.path_of(f"{place}/said.err").read_text()
    if program.varies:
        text = re.sub(program.varies, "", text)
    files = {name: _digest(home.path_of(f"{place}/{name}")) for name in program.results}
    return Result(status, text, files, used_s, told)


def migrate(home: Node, pid: int, to: int | str) -> str:
    """Move the process.  Returns the reason for a failure, or "".  Blocks."""
    done = home.run(["migrate", str(pid), str(to), "--json"], user=USER, check=False, timeout_s=MOVE_TIMEOUT_S)
    if done.returncode == 0:
        return ""
    try:
        said = json.loads(done.stdout)["data"]["message"]
    except ValueError, KeyError:
        said = (done.stdout + done.stderr).strip()
    return re.sub(r"([Pp]rocess) #?\d+", r"\1", said)


def _here(node: Node, process: NodeProcess) -> int:
    """Its PID on `node`, where it works now."""
    if node.number == 1:
        return process.pid
    for path in node.path_of("/run/openmosix/guests").glob("*/guest.json"):
        guest = json.loads(path.read_text())
        if guest["pid"] == process.pid and guest["home"] == 1:
            return int(guest["host_pid"])
    raise Failed(f"it is not on node {node.number}")


def _until_used(node: Node, pid: int, wanted_s: float, what: str) -> None:
    """Wait until it and its children have worked for so long on this node."""
    first = _used_s(node, pid)
    end = time.monotonic() + RUN_TIMEOUT_S
    while (used := _used_s(node, pid) - first) < wanted_s:
        if not node.path_of(f"/proc/{pid}").exists():
            raise Failed(f"it ended before {what}")
        if time.monotonic() > end:
            raise Failed(f"it stands still on node {node.number} (worked for {used:.1f} s)")
        time.sleep(_POLL_S)


def _used_s(node: Node, pid: int) -> float:
    """Processor time of the process, its living descendants, and those it has waited for."""
    return sum(ticks for _, ticks in tree_at(node, pid)) / 100


def tree_at(node: Node, pid: int) -> list[tuple[int, int]]:
    """The PIDs of the process and its descendants, if they exist, and their CPU time in hundredths of a second."""
    parents: dict[int, int] = {}
    ticks: dict[int, int] = {}
    for process in node.processes():  # not Path.glob, which can raise for a process that ends meanwhile
        try:
            fields = node.path_of(f"/proc/{process}/stat").read_text(errors="replace").rpartition(")")[2].split()
        except OSError:
            continue
        parents[process] = int(fields[1])
        ticks[process] = sum(map(int, fields[11:15]))
    tree = [pid]
    for member in tree:
        tree += [child for child, parent in parents.items() if parent == member]
    return [(member, ticks[member]) for member in tree if member in ticks]


def _difference(alone: Result, moved: Result) -> str:
    if moved.status != alone.status:
        return f"the exit status ({moved.status})"
    wrong = [name for name, digest in alone.files.items() if moved.files[name] != digest]
    if wrong:
        return ", ".join(wrong)
    if moved.said == alone.said:
        return ""
    _, _, *compared = unified_diff(alone.said.split("\n"), moved.said.split("\n"), lineterm="", n=0)
    changed = [line for line in compared if not line.startswith("@@")]
    return f"what it printed ({len(changed)} lines: {'; '.join(changed[:_LINES_SHOWN])})"


def _digest(path: Path) -> str:
    try:
        return hashlib.sha256(path.read_bytes()).hexdigest()
    except OSError:
        return "missing"


def _last_words(home: Node, program: Program) -> str:
    lines = home.path_of(f"{DIRECTORY}/{program.name}/said.err").read_text(errors="replace").splitlines()
    return lines[-1][:200] if lines else "(nothing on standard error)"
