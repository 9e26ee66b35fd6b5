"""`make faults`: injects every fault at every step of a move, and prints one line per case.

The exit status is 1 if a case has a wrong outcome.  `python -m tests.e2e.fault_matrix [word ...]` runs the cases that
contain a word.  If the first word is "tree", a parent and its child are moved.

The expected outcomes follow from docs/dev/commit-protocol.md: before COMMIT the process continues at home; after it
there is one copy or a reported death.  A killed daemon and a short outage never kill it.
No process stays frozen, nothing runs twice, nothing is left behind.
Recovery is off here; recovery_faults.py has its cases.
"""

import contextlib
import os
import signal
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import NodeProcess
from tests.support.fault_lab import LEASE_S, FaultLab, Program, held, resetting

HOME, AWAY, KILLED, CLEAN = "at home", "away", "killed", "the host is clean"
BEFORE = ("home-offered", "home-accepted", "home-frozen", "home-dumped", "home-prepared", "home-ready")
DECIDED = ("home-committed", "home-gone")
RUNS = ("home-running", "home-deputy-prepare", "home-deputy-pages", "home-deputy-ready", "home-away")
ARRIVING = ("guest-prepare", "guest-gate", "guest-go")
ARRIVED = ("guest-ran", "guest-running")
RETURN = ("home-returning", "home-captured", "home-refilling", "home-refilled", "home-home")
ROUNDS_OUT = ("home-arming", "home-tracking", "home-round", "home-precopied")
ROUNDS_BACK = ("home-round", "guest-round", "home-precopied")
OUT, BACK = "live out", "live back"
RESET_S = 1.0
OUTAGE_S = LEASE_S + 0.5
"""Longer than the lease, and over well within the grace time; "cable" lasts longer than both."""


@dataclass(frozen=True)
class Case:
    """One fault at one step, with the `allowed` outcomes."""

    step: str
    fault: str
    allowed: frozenset[str]
    quiet: bool = True
    live: str = ""
    """OUT or BACK for a move with pre-copy."""

    @property
    def name(self) -> str:
        return f"{self.step} {self.fault} {'quiet' if self.quiet else 'busy'} {self.live}".rstrip()


def cases() -> Iterator[Case]:
    """All cases."""
    for step in BEFORE + ARRIVING[:2]:
        for fault in ("home shim", "guest shim", "cable"):
            yield Case(step, fault, frozenset({HOME}), quiet=False)
        yield Case(step, "cable mended", frozenset({HOME, AWAY}), quiet=False)
        yield Case(step, "process", frozenset({KILLED}), quiet=False)
    for step in BEFORE + DECIDED + RUNS + ARRIVING + ARRIVED:
        yield Case(step, "home daemon", frozenset({AWAY}), quiet=False)
        at_offer = step == "home-offered"  # its answer may be on its way
        yield Case(step, "host daemon", frozenset({HOME, AWAY} if at_offer else {AWAY}), quiet=False)
    for fault, end in (("home shim", HOME), ("cable", HOME), ("host daemon", HOME), ("home daemon", AWAY)):
        yield Case("guest-offered", fault, frozenset({end}), quiet=False)
    yield Case("guest-offered", "process", frozenset({KILLED}), quiet=False)
    yield Case("home-pages", "criu", frozenset({HOME}), quiet=False)
    yield Case("guest-gate", "criu", frozenset({HOME}), quiet=False)
    for step in DECIDED + ARRIVING[2:] + ARRIVED:
        for fault in ("home shim", "guest shim", "cable"):
            # After the order to run, the confirmation may be in transit: then the process is away when the fault
            # strikes.
            known = step == "home-gone" and fault != "home shim"
            yield Case(step, fault, frozenset({HOME, KILLED} if known else {HOME}), quiet=True)
            yield Case(step, fault, frozenset({HOME, KILLED}), quiet=False)
        yield Case(step, "cable mended", frozenset({HOME, AWAY}), quiet=False)
        yield Case(step, "process", frozenset({KILLED}), quiet=False)
    for step in (*BEFORE, *ARRIVING, *DECIDED, *ARRIVED, *RUNS, *RETURN, "guest-captured"):
        for fault in ("reset", "outage"):
            yield Case(step, fault, frozenset({AWAY} if step in RUNS else {HOME, AWAY}), quiet=False)
    for step in RUNS:
        for fault in ("home shim", "guest shim", "cable"):
            if not (step.startswith("home-deputy") and fault == "cable"):
                # The body is known to run, but may not have had an effect yet.
                early = step == "home-running" and fault == "home shim"
                yield Case(step, fault, frozenset({HOME, KILLED} if early else {KILLED}), quiet=False)
        yield Case(step, "process", frozenset({KILLED}), quiet=False)
    for step in (*RETURN, "guest-captured"):
        yield Case(step, "home shim", frozenset({KILLED}), quiet=False)
        yield Case(step, "guest shim", frozenset({HOME, KILLED}), quiet=False)
        yield Case(step, "cable", frozenset({HOME, KILLED}), quiet=False)
        yield Case(step, "cable mended", frozenset({HOME, AWAY}), quiet=False)
        yield Case(step, "process", frozenset({KILLED}), quiet=False)
        yield Case(step, "home daemon", frozenset({HOME}), quiet=False)
        yield Case(step, "host daemon", frozenset({HOME}), quiet=False)
    yield from _live_cases()


def _live_cases() -> Iterator[Case]:
    def case(live: str, step: str, fault: str, *allowed: str) -> Case:
        return Case(step, fault, frozenset(allowed), quiet=False, live=live)

    for step in ROUNDS_OUT:
        yield case(OUT, step, "home shim", HOME, AWAY)  # the daemon may begin again
        yield from (case(OUT, step, fault, HOME) for fault in ("guest shim", "cable"))
        yield from (case(OUT, step, fault, AWAY) for fault in ("home daemon", "host daemon"))
        yield from (case(OUT, step, fault, HOME, AWAY) for fault in ("reset", "outage"))
        yield case(OUT, step, "process", KILLED)
    for step in ("home-frozen", "home-dumped", "guest-gate"):
        yield from (case(OUT, step, fault, HOME) for fault in ("home shim", "guest shim"))
    # From here on it is away, where it depends on both shims.
    for step in (*ROUNDS_BACK, "home-refilling"):
        yield from (case(BACK, step, fault, KILLED) for fault in ("home shim", "guest shim", "process"))
        yield from (case(BACK, step, fault, HOME) for fault in ("home daemon", "host daemon"))
        yield from (case(BACK, step, fault, HOME, AWAY) for fault in ("reset", "outage"))


def run(lab: FaultLab, case: Case, *, tree: bool = False) -> str:
    """Inject the fault and return the outcome.  Raises AssertionError if anything is duplicated, lost or left over."""
    returns = case.step in RETURN or case.step == "guest-captured" or case.live == BACK
    node = lab.host if case.step.startswith("guest") else lab.home
    with Program(lab, "sequence", quiet=case.quiet, tree=tree, large=bool(case.live)) as program:
        program.ask()
        if returns:
            moved = program.move().result()
            assert moved.returncode == 0, moved.stderr
        with held(node, case.step) as reached:
            mover = program.move("home" if returns else 2)
            at = reached(mover.has_ended)
            assert at, f"the move ended before this step: {mover.result().stderr.strip()}"
            if not tree:
                lab.wait_for_both_shims(case.step)
            mend = make(lab, case, program.process, at)
        program.message = mover.result().stderr.strip()
        end = settled(lab, program)
        mend()
        if end == KILLED:
            program.was_killed()
        else:
            program.goes_on()
            program.ends()
        lab.wait_clean()
        return end


def make(lab: FaultLab, case: Case, process: NodeProcess, at: int) -> Callable[[], None]:
    """Inject the fault, and return a function that undoes it."""
    nothing = lambda: None  # noqa: E731
    match case.fault:
        case "home shim":
            lab.kill(lab.home, at if case.step.startswith("home") else lab.home_shim(process.pid))
        case "guest shim":
            lab.kill(lab.host, at if case.step.startswith("guest") else lab.guest_shim())
        case "home daemon" | "host daemon":
            node = lab.home if case.fault == "home daemon" else lab.host
            node.kill_daemon()
            return lambda: _restart(lab, node)
        case "criu":
            node = lab.host if case.step.startswith("guest") else lab.home
            for pid in lab.resting_criu(node, case.step):
                lab.kill(node, pid)
        case "cable":
            lab.host.link("down")
            return lambda: _mend(lab)
        case "cable mended":
            lab.host.link("down")
            lab.host.link("up")
        case "reset":
            firewall = contextlib.ExitStack()
            firewall.enter_context(resetting(lab.host))
            return _undone_after(lab, RESET_S, firewall.close)
        case "outage":
            lab.host.link("down")
            return _undone_after(lab, OUTAGE_S, lambda: lab.host.link("up"))
        case "process":
            process.send_signal(signal.SIGKILL)
    return nothing


def _undone_after(lab: FaultLab, seconds: float, undo: Callable[[], None]) -> Callable[[], None]:
    """Inject a fault that lasts while the move continues, and return a function that waits for its end."""
    timer = threading.Timer(seconds, undo)
    timer.start()

    def wait() -> None:
        timer.join()
        lab.wait_for_map()

    return wait


def _restart(lab: FaultLab, node: object) -> None:
    for each in (lab.home, lab.host):
        if each.daemon is None:
            each.start_daemon()
    lab.wait_for_map()


def _mend(lab: FaultLab) -> None:
    lab.host.link("up")
    lab.wait_for_map()


def settled(lab: FaultLab, program: Program) -> str:
    """Where the process ends up."""
    for node in (lab.home, lab.host):
        if node.daemon is None:
            node.start_daemon()
    shim = lab.home.path_of(f"/run/openmosix/away/{program.pid}")
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        if program.process.poll() is not None:
            return KILLED
        at_home = not shim.exists()
        if program.answers():
            if at_home:
                return HOME
            if shim.exists() and program.node():
                return AWAY
    raise AssertionError("neither at home, nor away, nor dead after 60 s")


def node_dies(name: str, which: str, *, step: str = "", cut: bool) -> str:
    """Kill a whole node, with or without cutting its link, and return the outcome on the other node."""
    with Cluster(2, name=f"faults{os.getpid()}-{name}", start_daemon=False) as cluster:
        lab = FaultLab(cluster, brief=(1,))
        dead, left = (lab.host, lab.home) if which == "host" else (lab.home, lab.host)
        program = Program(lab, "sequence")
        if step:
            with held(lab.home, step) as reached:
                mover = program.move()
                reached()
                _switch_off(dead, cut=cut)
            mover.result()
        else:
            assert program.move().result().returncode == 0
            _switch_off(dead, cut=cut)
        if which == "home":
            left.wait_for(lambda: not lab.traces(left), "the end of all traces on the host", 40.0)
            return CLEAN
        end = settled(lab, program)
        program.was_killed() if end == KILLED else program.goes_on()
        left.wait_for(lambda: not lab.traces(left), "the end of all traces at home", 40.0)
        return end


def _switch_off(node: Node, *, cut: bool) -> None:
    if cut:
        node.link("down")
    os.kill(node.init_pid, signal.SIGKILL)


NODE_DEATHS = (
    ("a", "host", "", False, KILLED),
    ("b", "host", "", True, KILLED),
    ("c", "host", "home-frozen", True, HOME),
    ("d", "home", "", False, CLEAN),
    ("e", "home", "", True, CLEAN),
)


def node_deaths() -> int:
    """Run the cases that kill whole nodes, and return the number of wrong outcomes."""
    wrong = 0
    for name, which, step, cut, must in NODE_DEATHS:
        began = time.monotonic()
        try:
            seen = node_dies(name, which, step=step, cut=cut)
        except Exception as error:
            seen = f"{type(error).__name__}: {str(error)[:300]}"
        wrong += seen != must
        fault = f"{which} off{' + cable' if cut else ''}"
        mark = "ok   " if seen == must else "WRONG"
        print(
            f"{mark} {step or 'away':20} {fault:15} busy  {'':10}{must:20} {seen}  ({time.monotonic() - began:.1f} s)",
            flush=True,
        )
    return wrong


def main() -> int:
    """Run the cases named; 1 when one ended wrongly."""
    words = sys.argv[1:]
    if tree := words[:1] == ["tree"]:
        del words[0]
    wrong = 0
    chosen = [case for case in cases() if not words or any(word in case.name for word in words)]
    lab_cluster: Cluster | None = None
    try:
        for case in chosen:
            if lab_cluster is None:
                lab_cluster = Cluster(2, name=f"faults{os.getpid()}-{int(time.monotonic())}", start_daemon=False)
                lab = FaultLab(lab_cluster, brief=(1,))
            began = time.monotonic()
            try:
                seen = run(lab, case, tree=tree)
            except Exception as error:
                seen = f"{type(error).__name__}: {str(error)[:300]}"
                if os.environ.get("FAULTS_VERBOSE"):
                    traceback.print_exc()
                    print(lab_cluster.logs()[-6000:])
            right = seen in case.allowed
            wrong += not right
            must = " or ".join(sorted(case.allowed))
            print(
                f"{'ok   ' if right else 'WRONG'} {case.step:20} {case.fault:13} {'quiet' if case.quiet else 'busy':6}"
                f"{case.live:10}{must:20} {seen}  ({time.monotonic() - began:.1f} s)",
                flush=True,
            )
            if not right:
                lab_cluster.down()
                lab_cluster = None
    finally:
        if lab_cluster is not None:
            lab_cluster.down()
    count = len(chosen)
    if (not words and not tree) or "nodes" in words:
        wrong += node_deaths()
        count += len(NODE_DEATHS)
    print(f"{count} cases, {wrong} wrong")
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
