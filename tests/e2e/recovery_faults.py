"""`make faults`, with recovery: injects every fault inside a recovery point and inside a recovery.

The exit status is 1 if a case has a wrong outcome.  `python -m tests.e2e.recovery_faults [word ...]` runs the cases
that contain a word.
"""

import contextlib
import os
import sys
import time
from collections.abc import Callable, Iterator

from tests.e2e.fault_matrix import AWAY, HOME, KILLED, Case, make
from tests.support.fault_lab import FaultLab, Mover, held
from tests.support.recovery_lab import FREQUENT, Chain, crash_guests, recovery_lab

FIRST_POINT = "home-first-point"
POINT = ("guest-captured", "home-point-captured", "home-point-stored")
ROUNDS = ("guest-round",)
RETURN = ("home-returning", "home-captured", "home-refilling")
RECOVERY = ("home-recovering", "home-undone", "home-restoring", "home-refilled", "home-home")
LARGE = "large"


def cases() -> Iterator[Case]:
    """All cases."""

    def case(step: str, fault: str, *allowed: str) -> Case:
        return Case(step, fault, frozenset(allowed), quiet=False, live=LARGE if step in ROUNDS else "")

    for step in (FIRST_POINT, *POINT, *ROUNDS):
        yield from (case(step, fault, HOME) for fault in ("guest shim", "cable"))
        yield from (case(step, fault, AWAY) for fault in ("home daemon", "host daemon"))
        yield from (case(step, fault, HOME, AWAY) for fault in ("reset", "outage"))
        yield from (case(step, fault, KILLED) for fault in ("home shim", "process"))
    for step in RETURN:
        yield from (case(step, fault, HOME) for fault in ("guest shim", "cable"))
    for step in RECOVERY:
        yield from (case(step, fault, HOME) for fault in ("home daemon", "host daemon", "cable"))
        yield from (case(step, fault, KILLED) for fault in ("home shim", "process"))


def run(lab: FaultLab, case: Case) -> str:
    """Inject the fault and return the outcome.  Raises AssertionError if anything is repeated, lost or left over."""
    with Chain(lab.home, "chain", "silent", *filter(None, [case.live])) as chain:
        if case.step in RETURN or case.step in RECOVERY:
            chain.move()
            chain.until_recoverable()
            chain.say("before")
        with held(lab.host if case.step.startswith("guest") else lab.home, case.step) as reached:
            mover = _approach(lab, case, chain)
            mend = make(lab, case, chain.process, reached())
        if mover is not None:
            mover.join()
        end = _settled(lab, case, chain, mend)
        if end == KILLED:
            chain.was_killed()
        else:
            chain.say("after")
            chain.ends()
        lab.wait_clean()
        return end


def _approach(lab: FaultLab, case: Case, chain: Chain) -> Mover | None:
    if case.step in RECOVERY:
        crash_guests(lab.host)
    elif case.step in RETURN or case.step == FIRST_POINT:
        return Mover(lab.home, chain.process, "home" if case.step in RETURN else 2)
    else:
        chain.move()
    return None


def _settled(lab: FaultLab, case: Case, chain: Chain, mend: Callable[[], None]) -> str:
    """Where the process ends up.  A lasting fault is mended only once the shim has finished."""
    shim = lab.home.path_of(f"/run/openmosix/away/{chain.pid}/control")
    if AWAY not in case.allowed:
        lab.home.wait_for(lambda: chain.process.poll() is not None or not shim.exists(), "the end of its stay", 90.0)
    mend()
    size = chain.log.stat().st_size
    lab.home.wait_for(lambda: chain.process.poll() is not None or chain.log.stat().st_size > size, "a sign of life")
    return KILLED if chain.process.poll() is not None else AWAY if shim.exists() else HOME


def main() -> int:
    """Run the cases named; 1 when one ended wrongly."""
    words, wrong = sys.argv[1:], 0
    chosen = [case for case in cases() if not words or any(word in case.name for word in words)]
    with contextlib.ExitStack() as stack:
        lab: FaultLab | None = None
        for number, case in enumerate(chosen):
            lab = lab or stack.enter_context(recovery_lab(f"points{os.getpid()}-{number}", FREQUENT, ""))
            began = time.monotonic()
            try:
                seen = run(lab, case)
            except Exception as error:
                seen = f"{type(error).__name__}: {str(error)[:300]}"
            is_right, must = seen in case.allowed, " or ".join(sorted(case.allowed))
            mark, took_s = "ok   " if is_right else "WRONG", time.monotonic() - began
            print(f"{mark} {case.step:20} {case.fault:13} {must:20} {seen}  ({took_s:.1f} s)", flush=True)
            if not is_right:
                wrong, lab = wrong + 1, None
                stack.close()
    print(f"{len(chosen)} cases, {wrong} wrong")
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
