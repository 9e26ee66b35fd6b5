"""The fault matrix for placed processes: every fault at every step of a start, of the run, a recall and a recovery.

`python -m tests.e2e.placed_faults [word ...]` runs the cases that contain a word; the exit status is 1 if one is wrong.
The program must run exactly once.  Only after Go may it be killed, and only by a fault that also kills other guests.
"""

import contextlib
import itertools
import os
import select
import signal
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import NamedTuple

from omlab.node import Node
from omlab.process import NodeProcess
from omprotocol.errors import MosixError
from tests.support.fault_lab import GRACE_S, LEASE_S, held, resetting
from tests.support.placed_lab import PlacedLab, placed_lab, processes_named, send_signal

SETTINGS = f"lease_s = {LEASE_S}\ngrace_s = {GRACE_S}\n"
HOME, AWAY, KILLED = "at home", "away", "killed"
BEFORE_EXEC, RUNNING = "before-exec", "running"
STARTING = ("placed-ready", "placer-ready", "placed-go")
"""Before Ready, between Ready and Go, and after Go."""
RECALL = ("home-returning", "guest-captured", "home-refilling", "home-refilled")
RECOVERY = ("home-recovering", "home-undone")
"""After the loss of the standing jail: before and after the job's changes are undone."""
EXEC_DELAY_MAX_S = 1.0
_HELPERS = {
    "catcher": (1, "om-catcher"),
    "placer": (1, "om-placer"),
    "file server": (1, "om-files"),
    "standing shim": (2, "om-standing"),
    "proxy": (2, "om-files"),
    "spawner": (2, "om-jail"),
}
_DAEMONS = {"home daemon": 1, "host daemon": 2}
FAULTS = (*(f"{verb} {whom}" for whom in _HELPERS | _DAEMONS for verb in ("kill", "stop")), "reset", "outage", "cable")
_FATAL = frozenset({"cable", *(f"kill {whom}" for whom in _HELPERS if whom != "catcher")})
_LASTS_S = {"outage": LEASE_S + 0.5, "cable": LEASE_S + GRACE_S + 2}
_BRIEF_S, _ANSWER_S = 1.2, 40.0
_SCRIPT = 'n=0; while n=$((n + 1)); echo $n >> {log}; echo $n; read line; do [ "$line" ] && exit 7; done'
_SILENT_START = "echo 0 >> {log}.first; read line; "
"""Leaves the recovery point valid, which the first output and the wait after it do not."""
_numbers = itertools.count()


@dataclass(frozen=True)
class PlacedCase:
    """One fault at one step."""

    step: str
    fault: str

    @property
    def name(self) -> str:
        return f"{self.step} {self.fault}"

    @property
    def is_before_go(self) -> bool:
        """Whether the fault has its effect before home commits.  Not every fault keeps Ready from arriving."""
        if self.step == "placed-ready":
            return not self.fault.endswith(("file server", "proxy", "spawner", "reset"))
        if self.name == f"{BEFORE_EXEC} stop proxy":
            return False  # a warm start needs no request before Ready, so the job waits for the proxy as any guest does
        return self.step == BEFORE_EXEC or (self.step == "placer-ready" and self.fault.endswith(("placer", "catcher")))

    @property
    def may_be_killed(self) -> bool:
        if self.step in RECOVERY:
            return self.fault == "kill placer" or self.name == "home-recovering kill file server"
        if self.step == "placed-go" and self.fault in ("cable", "kill standing shim"):
            return False  # its point is valid
        return self.fault in _FATAL and not self.is_before_go


class PlacedOutcome(NamedTuple):
    """`delay_s`: from the exec to the program's first output."""

    end: str
    delay_s: float


def cases() -> list[PlacedCase]:
    """All cases."""
    steps = BEFORE_EXEC, *STARTING, RUNNING, *RECALL, *RECOVERY
    return [PlacedCase(step, fault) for step in steps for fault in FAULTS]


class _Counter:
    """A shell that counts its lines of input, in its output and in a file."""

    def __init__(self, lab: PlacedLab, *, is_silent_at_first: bool) -> None:
        log = f"/tmp/count{next(_numbers)}"
        self._log = lab.home.path_of(log)
        self.first_log = lab.home.path_of(f"{log}.first")
        script = _SILENT_START * is_silent_at_first + _SCRIPT
        self.process: NodeProcess = lab.ordered_shell(script.format(log=log))
        self._asked = self._answered = 0
        self._began = self.delay_s = 0.0

    def ask(self, line: bytes = b"\n") -> None:
        """The first line causes the exec."""
        assert self.process.stdin is not None
        self._asked, self._began = self._asked + 1, time.monotonic()
        with contextlib.suppress(BrokenPipeError):  # it was killed
            self.process.stdin.write(line)

    def has_output(self) -> bool:
        return bool(select.select([self.process.stdout], [], [], 0)[0])

    def answers(self) -> bool:
        """Wait for the outstanding answers.  False if the process has ended."""
        assert self.process.stdout is not None
        while self._answered < self._asked:
            assert select.select([self.process.stdout], [], [], _ANSWER_S)[0], "it neither runs nor ends"
            if not (line := self.process.stdout.read(2)):
                return False
            self._answered += 1
            assert int(line) == self._answered, f"it says {line!r} instead of {self._answered}"
            self.delay_s = self.delay_s or time.monotonic() - self._began
        return True

    def check_log(self) -> None:
        numbers = list(map(int, self._log.read_text().split())) if self._log.exists() else []
        assert not self.first_log.exists() or self.first_log.read_text() == "0\n", "it has started twice"
        assert numbers == list(range(1, len(numbers) + 1)), f"its file has {numbers}"
        assert self._answered <= len(numbers) <= self._asked, f"its file has {numbers} after {self._answered} answers"


def run(lab: PlacedLab, case: PlacedCase) -> PlacedOutcome:
    """Inject the fault.  Raises AssertionError if the program is duplicated, wrongly killed or leaves traces."""
    lab.start_daemons()
    counter = _Counter(lab, is_silent_at_first=case.step in RECOVERY)
    with counter.process as process, ThreadPoolExecutor(1) as recalling:
        with contextlib.ExitStack() as fault:
            _inject_at_step(lab, case, counter, fault, recalling)
            if case.is_before_go:
                counter.answers()  # while the fault lasts
            else:
                time.sleep(_LASTS_S.get(case.fault, 0 if case.fault.startswith("kill") else _BRIEF_S))
        recalling.shutdown()
        for _ in range(2):
            if counter.answers():
                counter.ask()
        end = KILLED if not counter.answers() else AWAY if lab.is_placed(process.pid) else HOME
        counter.ask(b"exit\n")
        status = process.wait(_ANSWER_S)
        end = KILLED if status == -signal.SIGKILL else end
        assert status == 7 or (end == KILLED and case.may_be_killed), f"it ended with status {status}"
        counter.check_log()
    if case.fault.endswith("catcher"):
        lab.daemons[lab.home].kill()  # which would wait longer before each new catcher
        lab.daemons[lab.home].wait()
    lab.start_daemons()
    _wait_clean(lab)
    return PlacedOutcome(end, counter.delay_s)


def _inject_at_step(
    lab: PlacedLab, case: PlacedCase, counter: _Counter, fault: contextlib.ExitStack, recalling: ThreadPoolExecutor
) -> None:
    injected = _injected(lab, case.fault, _victims(lab, case.fault))
    if case.step == BEFORE_EXEC:
        fault.enter_context(injected)
        counter.ask()
        return
    if case.step in RECOVERY:
        _inject_in_recovery(lab, case, counter, lambda: fault.enter_context(injected))
        return
    if case.step not in STARTING:
        counter.ask()
        assert counter.answers()
        assert lab.is_placed(counter.process.pid), "it has started at home"
    if case.step == RUNNING:
        fault.enter_context(injected)
        counter.ask()
        return
    with held(lab.host if case.step.startswith(("guest", "placed")) else lab.home, case.step) as reached:
        if case.step in STARTING:
            counter.ask()
        else:
            recalling.submit(_recall, lab, counter.process.pid)
        assert reached(counter.has_output), "it has started at home"
        fault.enter_context(injected)


def _inject_in_recovery(lab: PlacedLab, case: PlacedCase, counter: _Counter, inject: Callable[[], None]) -> None:
    assert counter.process.stdin is not None
    counter.process.stdin.write(b"\n")
    lab.home.wait_for(lambda: counter.first_log.stat().st_size, "its first write")  # an open would void the point
    assert lab.is_placed(counter.process.pid)
    with held(lab.home, case.step) as reached:
        for node, pid in _victims(lab, "kill standing shim"):
            send_signal(node, pid, signal.SIGKILL)
        reached()
        inject()
    counter.ask()


def _recall(lab: PlacedLab, pid: int) -> None:
    with contextlib.suppress(MosixError):  # the outcome is judged by the process
        lab.ask("migrate", pid=pid, to="home")


def _victims(lab: PlacedLab, fault: str) -> list[tuple[Node, int]]:
    whom = fault.partition(" ")[2]
    if whom in _DAEMONS:
        node = lab.cluster.nodes[_DAEMONS[whom]]
        return [(node, lab.daemons[node].pid)]
    if not whom:
        return []
    node = lab.cluster.nodes[_HELPERS[whom][0]]
    found = processes_named(node, _HELPERS[whom][1])
    assert found, f"there is no {whom}"
    return [(node, pid) for pid in found]


@contextlib.contextmanager
def _injected(lab: PlacedLab, fault: str, victims: list[tuple[Node, int]]) -> Iterator[None]:
    with contextlib.ExitStack() as undo:
        for node, pid in victims:
            send_signal(node, pid, signal.SIGKILL if fault.startswith("kill") else signal.SIGSTOP)
            undo.callback(send_signal, node, pid, signal.SIGCONT)
            if fault.startswith("kill") and fault.endswith("daemon"):
                lab.daemons[node].wait()  # or `start_daemons` may still find it running
        if fault == "reset":
            undo.enter_context(resetting(lab.host))
        elif fault in _LASTS_S:
            lab.host.link("down")
            undo.callback(lab.host.link, "up")
        yield


def _wait_clean(lab: PlacedLab) -> None:
    def traces() -> list[str]:
        patterns = ("run/openmosix/*/*/jobs/*", "run/openmosix/away/*", "var/lib/openmosix/journal/[!.]*")
        nodes = lab.cluster.nodes.values()
        found = [str(path) for node in nodes for pattern in patterns for path in node.path_of("/").glob(pattern)]
        return found + [f"{node}: process {pid}" for node in nodes for pid in processes_named(node, "dash")]

    try:
        lab.home.wait_for(lambda: not traces(), "the end of all traces", 20.0)
    except TimeoutError:
        raise AssertionError(f"left behind: {traces()}") from None


def _judged(lab: PlacedLab, case: PlacedCase) -> bool:
    began = time.monotonic()
    try:
        end, delay_s = run(lab, case)
        is_right = not case.is_before_go or delay_s <= EXEC_DELAY_MAX_S
        seen = f"{end:8} first output after {delay_s:.2f} s" if delay_s else end
    except Exception as error:
        is_right, seen = False, f"{type(error).__name__}: {str(error)[:300]}"
    mark = "ok   " if is_right else "WRONG"
    print(f"{mark} {case.step:15} {case.fault:19} {seen}  ({time.monotonic() - began:.1f} s)", flush=True)
    if not is_right and os.environ.get("FAULTS_VERBOSE"):
        print(*(node.log()[-2500:] for node in lab.cluster.nodes.values()), sep="---\n")
    return is_right


def main() -> int:
    """Run the cases named; 1 when one ended wrongly."""
    words = sys.argv[1:]
    chosen = [case for case in cases() if not words or any(word in case.name for word in words)]
    left, wrong = list(chosen), 0
    while left:
        with placed_lab(f"placed-faults{os.getpid()}-{wrong}", SETTINGS, is_scaled=False) as lab:
            while left:
                if not _judged(lab, left.pop(0)):
                    wrong += 1
                    break  # to a fresh lab
    print(f"{len(chosen)} cases, {wrong} wrong")
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
