"""Reads from outside how much CPU time the helpers of a node use, and how often they wake up."""

import contextlib
from collections import Counter
from typing import NamedTuple

from omlab.node import Node


class HelperUse(NamedTuple):
    """What one process has used, with all its threads."""

    name: str
    cpu_ms: float
    wake_ups: int


def helpers_of(node: Node) -> dict[int, HelperUse]:
    """By PID in the node."""
    found = {}
    for pid in node.processes():
        with contextlib.suppress(OSError):  # it has ended
            directory = node.path_of(f"/proc/{pid}")
            if (name := (directory / "comm").read_text().strip()).startswith(("om-", "omdiscd")):
                threads = list(directory.glob("task/*"))
                cpu_ns = sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads)
                texts = ((thread / "status").read_text() for thread in threads)
                sleeps = sum(int(text.partition("\nvoluntary_ctxt_switches:")[2].split()[0]) for text in texts)
                found[pid] = HelperUse(name.removeprefix("om-"), cpu_ns / 1e6, sleeps)
    return found


def use_per_job(before: dict[int, HelperUse], after: dict[int, HelperUse], jobs: int) -> str:
    """The difference, by name and with the largest first.  A helper that has ended meanwhile is missing."""
    cpu_ms: Counter[str] = Counter()
    wake_ups: Counter[str] = Counter()
    for pid, now in after.items():
        then = before.get(pid, HelperUse(now.name, 0.0, 0))
        cpu_ms[now.name] += now.cpu_ms - then.cpu_ms
        wake_ups[now.name] += now.wake_ups - then.wake_ups
    used = ((name, ms / jobs, wake_ups[name] / jobs) for name, ms in cpu_ms.most_common() if wake_ups[name])
    return ", ".join(f"{name} {ms:.1f} ms and {count:.0f} wake-ups" for name, ms, count in used)
