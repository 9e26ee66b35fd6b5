"""The result of surveying a process tree: facts, descriptors and the reasons against a move.  Pure."""

import os
from typing import Final

import msgspec

from migrated.core.dormant_memory import DormantMapping
from migrated.probe.fds import Descriptor
from migrated.probe.status import ProcessStatus
from omprotocol.reason import Reason

PIPES: Final = ("pipe", "fifo")


class Survey(msgspec.Struct, frozen=True):
    """The survey of a process and of its living descendants, the `members`.

    `zombies`: descendants that have ended and have not been reaped yet.  `dormant`: the numbers of the descriptors
    that stay at home unused, and that `descriptors` omits for the whole tree (see survey/dormant.py).
    `dormant_memory`: the tree's shared mappings that stay at home (see survey/dormant_memory.py).
    """

    facts: ProcessStatus
    descriptors: list[Descriptor]
    reasons: list[Reason]
    members: list[Survey] = []
    zombies: list[int] = []
    dormant: frozenset[int] = frozenset()
    dormant_memory: tuple[DormantMapping, ...] = ()

    @property
    def dormant_files(self) -> set[tuple[int, int]]:
        """The device and inode of each file of `dormant_memory`."""
        return {one.memory.file for one in self.dormant_memory}

    @property
    def all_processes(self) -> list[Survey]:
        """The surveys of the root and of all its living descendants."""
        return [self, *self.members]

    @property
    def relayed(self) -> list[tuple[int, Descriptor]]:
        """The descriptors that stay at home and are relayed, each with the PID of a process that holds it.

        There is one per end of a pipe or FIFO, per terminal and per unix socket.  The root's come first, lowest number
        first.
        """
        chosen: dict[str, tuple[int, Descriptor]] = {}
        everything = [entry for one in self.all_processes for entry in one.descriptors]
        pipes, terminals = internal_pipes(everything), internal_terminals(everything)
        for one in self.all_processes:
            for entry in one.descriptors:
                if (
                    entry.kind == "unix"
                    or (entry.kind == "tty" and entry.target not in terminals)
                    or (entry.kind in PIPES and entry.key not in pipes)
                ):
                    chosen.setdefault(entry.key, (one.facts.pid, entry))
        return list(chosen.values())

    @property
    def internal_pipes(self) -> set[str]:
        """Keys of the pipes and FIFOs of which the tree holds both ends.  Such pipes move with it."""
        return internal_pipes([entry for one in self.all_processes for entry in one.descriptors])

    @property
    def parted_pipes(self) -> dict[int, int]:
        """For each pipe whose ends are relayed separately: its inode number -> the id of its write end."""
        return {entry.inode: entry.pipe_id for _, entry in self.relayed if entry.pipe_id != entry.inode}

    @property
    def files(self) -> list[Descriptor]:
        """The process's descriptors of regular files, whose offsets other processes at home may share."""
        return [one for one in self.descriptors if one.kind in ("file", "deleted") and not one.flags & os.O_PATH]


def internal_pipes(descriptors: list[Descriptor]) -> set[str]:
    """Keys of pipes and FIFOs of which the table holds a reading and a writing end."""
    reading = {entry.key for entry in descriptors if entry.kind in PIPES and entry.access != os.O_WRONLY}
    writing = {entry.key for entry in descriptors if entry.kind in PIPES and entry.access != os.O_RDONLY}
    return reading & writing


def internal_terminals(descriptors: list[Descriptor]) -> set[str]:
    """Paths of the pseudo terminals whose master is among `descriptors`.  They are recreated on the other node."""
    return {entry.terminal for entry in descriptors if entry.kind == "master"}
