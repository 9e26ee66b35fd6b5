"""The result of surveying a process tree: facts, descriptors and the reasons against a move.  Pure."""

from __future__ import annotations

import os

import msgspec

from migrated.probe.fds import Descriptor
from migrated.probe.status import ProcessFacts

PIPES = ("pipe", "fifo")


class Survey(msgspec.Struct, frozen=True):
    """What is known of a process that somebody wants to move, and of its living descendants, its `members`.

    `zombies`: descendants that have ended and were not waited for yet.
    """

    facts: ProcessFacts
    descriptors: list[Descriptor]
    reasons: list[str]
    members: list[Survey] = []
    zombies: list[int] = []

    @property
    def everyone(self) -> list[Survey]:
        """The process and its members."""
        return [self, *self.members]

    @property
    def relayed(self) -> list[tuple[int, Descriptor]]:
        """Descriptors that stay at home and are relayed, each with a PID that holds it: one per end of a pipe or FIFO,
        terminal and unix socket, those of the process itself first, lowest number first.
        """
        chosen: dict[str, tuple[int, Descriptor]] = {}
        everything = [entry for one in self.everyone for entry in one.descriptors]
        pipes, terminals = inner_pipes(everything), inner_terminals(everything)
        for one in self.everyone:
            for entry in one.descriptors:
                if (
                    entry.kind == "unix"
                    or (entry.kind == "tty" and entry.target not in terminals)
                    or (entry.kind in PIPES and entry.key not in pipes)
                ):
                    chosen.setdefault(entry.key, (one.facts.pid, entry))
        return list(chosen.values())

    @property
    def inner_pipes(self) -> set[str]:
        """Keys of pipes and FIFOs both of whose ends the family itself holds: they travel with it."""
        return inner_pipes([entry for one in self.everyone for entry in one.descriptors])

    @property
    def parted_pipes(self) -> dict[int, int]:
        """Inode -> the number of its writing end, of each pipe whose ends are relayed one by one."""
        return {entry.inode: entry.pipe_id for _, entry in self.relayed if entry.pipe_id != entry.inode}

    @property
    def files(self) -> list[Descriptor]:
        """Regular files, whose offset may be shared with others at home."""
        return [one for one in self.descriptors if one.kind in ("file", "deleted") and not one.flags & os.O_PATH]


def inner_pipes(descriptors: list[Descriptor]) -> set[str]:
    """Keys of pipes and FIFOs of which the table holds a reading and a writing end."""
    reading = {entry.key for entry in descriptors if entry.kind in PIPES and entry.access != os.O_WRONLY}
    writing = {entry.key for entry in descriptors if entry.kind in PIPES and entry.access != os.O_RDONLY}
    return reading & writing


def inner_terminals(descriptors: list[Descriptor]) -> set[str]:
    """Paths of the pseudo terminals of which the table holds the master: they are made anew at the other node."""
    return {entry.terminal for entry in descriptors if entry.kind == "master"}
