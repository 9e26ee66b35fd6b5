"""Terminals in a return in place: unread input, the tree's own pseudo terminals, and foreground groups.

A session leader that has opened a terminal while away has made that its controlling terminal.  Its deputy does the
same before it forks other deputies, which inherit the terminal.
"""

import os
from collections.abc import Collection, Sequence
from functools import partial

from migrated.core.x86 import Call
from migrated.deputy.remote_calls import run_in_deputy
from migrated.inplace.displaced_watches import TERMINAL
from migrated.inplace.restore_tree import TreeRestore
from migrated.inplace.sessions import has_terminal, join_group_or_session
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.fds import kernel_device
from migrated.probe.status import read_facts
from migrated.probe.tree import Survey
from migrated.ptrace.process_state import OpenFile
from migrated.ptrace.scratch import call_with_path, scratch_in
from migrated.ptrace.tracee import Tracee
from migrated.ptrace.tty_ioctls import set_foreground
from migrated.relay.ends import hung_up
from migrated.relay.termios import peer_of, type_in_front
from migrated.resources.interface.home import Home
from migrated.resources.interface.return_side import ProcessReturn, Return, ReturnSide
from migrated.resources.tty.internal_ptys import fill_internal_terminals, pair_internal_terminals
from migrated.resources.tty.messages import InternalTerminals

_OWN_TERMINAL = "/dev/tty"


class ReturningTerminals(ReturnSide):
    def __init__(self, home: Home, back: Return) -> None:
        super().__init__(home, back)
        self._internal = back.captured.section(InternalTerminals)
        self._masters = {
            entry.terminal: (one.facts.pid, entry.fd)
            for one in home.tree.all_processes
            for entry in one.descriptors
            if entry.kind == "master" and entry.terminal in self._internal.terminals and one.facts.pid in home.deputies
        }
        self._slaves: dict[tuple[int, int], int] = {}
        """Those opened for the tree, by PID and lowest descriptor."""
        relay = home.relays.terminal
        self._terminal = -1 if relay is None else relay.fd
        for watch in (one for state in back.states for file in state.files for one in file.displaced):
            if watch.holder == (0, TERMINAL) and self._terminal < 0:
                watch.holder = None
        self._kin = back.states[0].kin
        for pid, path in self._internal.leaders.items():
            if (deputy := home.deputies.get(pid)) is None or os.getsid(pid) != pid or not has_terminal(pid):
                self._kin[pid].new_terminal = self._path_at_home(path)
            if deputy is not None and self._kin[pid].new_terminal and os.getsid(pid) == pid:
                run_in_deputy(pid, deputy, partial(join_group_or_session, body=self._kin[pid]))

    def _path_at_home(self, path: str) -> str:
        if path in self._internal.terminals:
            return path if path in self._masters else ""
        relay = self.home.relays.terminal
        return "" if relay is None or hung_up(relay.fd) else os.readlink(f"/proc/self/fd/{relay.fd}")

    def match(self, tree: Sequence[ProcessReturn]) -> None:
        for process in tree:
            process.kept |= pair_internal_terminals(
                process.original.descriptors, process.state.files, self._internal.terminals
            )
            for file in (one for one in process.files if one.link == _OWN_TERMINAL and one.link not in process.kept):
                file.kind = "device"  # so the deputy opens it by its name

    def replacement(self, process: ProcessReturn, file: OpenFile) -> int | None:
        """The slave of an internal terminal that was opened by its name."""
        if file.link not in self._masters:
            return None
        if (key := (process.state.pid, file.twin)) not in self._slaves:
            with open(copy_descriptor(*self._masters[file.link]), "rb", buffering=0) as master:
                self._slaves[key] = peer_of(master.fileno(), file.flags & os.O_ACCMODE)
        return self._slaves[key]

    def fill(self, restore: TreeRestore, groups: Collection[int]) -> None:
        restore.in_flight[TERMINAL] = self._terminal
        for pid, path in self._internal.leaders.items():
            if self._kin[pid].new_terminal:
                join_group_or_session(restore.held[pid], self._kin[pid])
                group = self._internal.terminals.get(path, self._internal).foreground
                if group != pid and group in groups and has_terminal(pid):
                    _give_foreground(restore.held[pid], group)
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

    def let_go(self) -> None:
        self.close()

    def close(self) -> None:
        """Close the shim's slaves.  Idempotent."""
        while self._slaves:
            os.close(self._slaves.popitem()[1])

    def _set_foreground(self, restore: TreeRestore, leader: Survey, groups: Collection[int]) -> None:
        for entry in leader.descriptors:
            if entry.kind == "tty" and kernel_device(entry.special_device) == leader.facts.tty_device:
                group = self._internal.terminals.get(entry.target, self._internal).foreground
                if group in groups and group != read_facts(leader.facts.pid).foreground_pgid:
                    restore.take_foreground(leader.facts.pid, entry.fd, group)
                return


def _give_foreground(leader: Tracee, group: int) -> None:
    with scratch_in(leader) as scratch:
        fd = call_with_path(leader, scratch, Call.OPEN, _OWN_TERMINAL, os.O_RDONLY | os.O_NONBLOCK, 0)
    try:
        set_foreground(leader, fd, group)
    finally:
        leader.call(Call.CLOSE, fd)
