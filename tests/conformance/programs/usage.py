"""CPU time used on any node is counted once: for the process, its threads, and the parent that waits for it."""

import os
import resource
import subprocess
import sys
import threading
import time
from pathlib import Path

from steps import calm, during, equal, main, ready, row, turns, with_peer

_WORK_S = 0.3
_MOVES_S = 0.25
"""Tolerance: more than the CPU time that four moves cost the process, with rounding; less than one `_work`."""


def _work() -> None:
    until = time.thread_time() + _WORK_S
    while time.thread_time() < until:
        pass


def _used(who: int) -> float:
    return sum(resource.getrusage(who)[:2])


def _about(told_s: float, used_s: float, what: str) -> None:
    if not used_s - 0.03 <= told_s < used_s + _MOVES_S:
        raise AssertionError(f"{what} tells of {told_s:.2f} s instead of {used_s:.2f} s")


def _work_everywhere() -> None:
    """Use CPU time on every node, and write the total to the file `used`."""
    used_s = time.process_time()
    for _ in turns():
        _work()
        used_s += _WORK_S
    Path("used").write_text(str(used_s))


@row("getrusage, times and the CPU clocks count what was used at every place")
def own() -> None:
    _work()
    before_s = time.process_time()
    for turn in turns():
        _work()
        told = {
            "getrusage": _used(resource.RUSAGE_SELF),
            "getrusage of the thread": _used(resource.RUSAGE_THREAD),
            "times": sum(os.times()[:2]),
            "the clock": time.process_time(),
        }
        for what, told_s in told.items():
            _about(told_s, before_s + turn * _WORK_S, what)


@row("none of them goes back when polled continuously")
def never_back() -> None:
    def told() -> list[float]:
        return [*resource.getrusage(resource.RUSAGE_SELF)[:2], *os.times()[:4], time.process_time(), time.thread_time()]

    subprocess.run(["true"], check=True)
    last = told()
    while calm():
        during("touch moved")
        while not Path("moved").exists():
            for _ in range(1000):
                before, last = last, told()
                equal([(a, b) for a, b in zip(before, last, strict=True) if b < a], [], "what went back")
        Path("moved").unlink()


@row("each thread keeps its own time")
def threads() -> None:
    worked = threading.Event()
    other = threading.Thread(target=lambda: (_work(), _work(), worked.set(), time.sleep(600)), daemon=True)
    other.start()
    worked.wait()
    own_s = time.thread_time()
    for _ in turns():
        _about(time.clock_gettime(time.pthread_getcpuclockid(other.ident)), 2 * _WORK_S, "the other thread's clock")
        _about(time.thread_time(), own_s, "the own clock")


@row("children begin at nought, and count once they have been waited for, also after a move")
def children() -> None:
    def ended_child() -> int:
        if (pid := os.fork()) == 0:
            began_s = time.process_time()
            _work()
            os._exit(began_s > _MOVES_S)
        os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
        return pid

    _work()
    child = ended_child()
    for turn in turns():
        _about(_used(resource.RUSAGE_CHILDREN), (turn - 1) * _WORK_S, "getrusage before the wait")
        _, status, usage = os.wait4(child, 0)
        equal(status, 0, "the status of who must begin at nought")
        _about(sum(usage[:2]), _WORK_S, "wait4")
        _about(_used(resource.RUSAGE_CHILDREN), turn * _WORK_S, "getrusage after the wait")
        child = ended_child()


@row("its parent at home is told what was used away", "forks")
def parent() -> None:
    with_peer(_work_everywhere, lambda: None)
    _about(_used(resource.RUSAGE_CHILDREN), float(Path("used").read_text()), "getrusage")


@row("`time` of bash and GNU time at home, with make in between", "forks")
def timed() -> None:
    Path("Makefile").write_text(f"all:\n\t@{sys.executable} {__file__} --timed\n")
    script = "TIMEFORMAT='%U %S'; { time /usr/bin/time -f '%U %S' -o GNU make -s; } 2>bash"
    subprocess.run(["bash", "-c", script], check=True)
    for who in ("bash", "GNU"):
        _about(sum(map(float, Path(who).read_text().split())), float(Path("used").read_text()), who)


if __name__ == "__main__":
    if sys.argv[1] == "--timed":
        ready()
        _work_everywhere()
    else:
        main()
