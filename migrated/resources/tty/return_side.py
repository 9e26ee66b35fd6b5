"""Terminals in a return in place: unread input, the tree's own pseudo terminals, and foreground groups."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from migrated.inplace.restore_tree import TreeRestore
from migrated.probe.fds import kernel_device
from migrated.probe.status import read_facts
from migrated.probe.tree import Survey
from migrated.relay.ends import hung_up
from migrated.relay.termios import type_in_front
from migrated.resources.interface.home import Home
from migrated.resources.interface.return_side import ProcessReturn, Return, ReturnSide
from migrated.resources.tty.internal_ptys import fill_internal_terminals, pair_internal_terminals
from migrated.resources.tty.messages import InternalTerminals


class ReturningTerminals(ReturnSide):
    def __init__(self, home: Home, back: Return) -> None:
        super().__init__(home, back)
        self._internal = back.captured.section(InternalTerminals)

    def match(self, tree: Sequence[ProcessReturn]) -> None:
        for process in tree:
            process.kept |= pair_internal_terminals(
                process.original.descriptors, process.state.files, self._internal.terminals
            )

    def fill(self, restore: TreeRestore, groups: Collection[int]) -> None:
        for one in (one for one in self.home.tree.all_processes if one.facts.pid in restore.held):
            if self._internal.terminals:
                fill_internal_terminals(one.facts.pid, self._internal.terminals)
            if one.facts.sid == one.facts.pid:
                self._set_foreground(restore, one, groups)

    def requeue(self) -> None:
        if (relay := self.home.relays.terminal) is not None:
            unread = self.back.captured.unread.get(relay.number, b"") + relay.front
            if unread and not hung_up(relay.fd):
                type_in_front(relay.fd, unread)

    def _set_foreground(self, restore: TreeRestore, leader: Survey, groups: Collection[int]) -> None:
        for entry in leader.descriptors:
            if entry.kind == "tty" and kernel_device(entry.special_device) == leader.facts.tty_device:
                group = self._internal.terminals.get(entry.target, self._internal).foreground
                if group in groups and group != read_facts(leader.facts.pid).foreground_pgid:
                    restore.take_foreground(leader.facts.pid, entry.fd, group)
                return
