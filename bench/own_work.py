"""Times a command, and finds how much CPU time its jobs have used on each node.

The kernel's process accounting, acct(2), records every process that ends in a node, whoever has started it.  So the
figure is taken in the same way for openMosix and for other tools, and leaves out the processes of both.
"""

import contextlib
import struct
import sys
import time
from collections.abc import Collection, Iterator, Sequence

import msgspec

from bench.rig import as_user
from migrated.daemon.guest_uids import PRIVATE_UIDS
from omlab.node import Node
from omlab.node_root import ORDINARY_UID

_FILE = "/var/log/pacct"
_START = f"""\
import ctypes, os
open("{_FILE}", "w").close()
if ctypes.CDLL(None, use_errno=True).acct(b"{_FILE}"):
    raise SystemExit("no process accounting: " + os.strerror(ctypes.get_errno()))
"""
_RECORD = struct.Struct("=xB6xI20xHH12x16s")
"""Of `struct acct_v3`: the version, the real UID, the user and system time, and the command."""
_VERSION = 3
_TICK_S = 0.01
_ROUNDED_OFF_TICKS = 0.4


class Timed(msgspec.Struct, frozen=True):
    """One run of a command.  `work_s` is the CPU time of its jobs, and `away_s` the part that other nodes gave."""

    seconds: float
    output: str
    work_s: float = 0.0
    away_s: float = 0.0
    used_s: tuple[float, ...] = ()
    """`work_s` by node."""

    @property
    def working_cores(self) -> float:
        """How many cores did the jobs' own work, on average."""
        return self.work_s / self.seconds

    @property
    def share_away(self) -> float:
        """The share of the jobs' work that was done on other nodes."""
        return self.away_s / self.work_s if self.work_s else 0.0


def start_accounting(node: Node) -> None:
    """Record the processes that end in the node from now on.  Raises CalledProcessError if the kernel cannot."""
    node.run([sys.executable, "-ISc", _START])


def timed(nodes: Sequence[Node], command: str, programs: Collection[str] | None = None) -> Timed:
    """Run a shell command on the first of the nodes.

    `programs` names the processes that do its work.  By default, those of the ordinary user and all guests count.
    """
    offsets = [node.path_of(_FILE).stat().st_size for node in nodes]
    idle = _users_processes(nodes[0])
    began = time.monotonic()
    output = as_user(nodes[0], command)
    seconds = time.monotonic() - began
    if programs is None:  # workers may end after their parent, and are recorded only then
        with contextlib.suppress(TimeoutError):  # a server that the command has left behind
            nodes[0].wait_for(lambda: _users_processes(nodes[0]) <= idle, "the last worker", 20)
    used_s = [
        cpu_s_of(node.path_of(_FILE).read_bytes()[offset:], programs)
        for node, offset in zip(nodes, offsets, strict=True)
    ]
    return Timed(seconds, output, sum(used_s), sum(used_s[1:]), tuple(used_s))


def _users_processes(node: Node) -> set[str]:
    return set(node.run(["pgrep", "--uid", str(ORDINARY_UID)], check=False).stdout.split())


def ended_programs(node: Node) -> list[str]:
    """The command of every process that has ended in the node."""
    return [command for command, _, _ in _parsed(node.path_of(_FILE).read_bytes())]


def cpu_s_of(records: bytes, programs: Collection[str] | None) -> float:
    """The CPU time of these programs in an accounting file.  Raises ValueError if it has another format."""
    if programs is None:
        return sum(cpu_s for _, uid, cpu_s in _parsed(records) if uid == ORDINARY_UID or uid in PRIVATE_UIDS)
    return sum(cpu_s for command, _, cpu_s in _parsed(records) if command in programs)


def _parsed(records: bytes) -> Iterator[tuple[str, int, float]]:
    for version, uid, user, system, command in _RECORD.iter_unpack(records):
        if version != _VERSION:
            raise ValueError(f"the kernel writes accounting records of version {version}, not {_VERSION}")
        ticks = sum(_expanded(packed) + _ROUNDED_OFF_TICKS for packed in (user, system) if packed)
        yield command.partition(b"\0")[0].decode(errors="replace"), uid, ticks * _TICK_S


def _expanded(packed: int) -> int:
    """The value of a `comp_t`: 13 bits of mantissa, and above them an exponent of 8."""
    return (packed & 0x1FFF) << 3 * (packed >> 13)
