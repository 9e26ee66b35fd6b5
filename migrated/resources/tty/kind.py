"""The resource kind for terminals."""

from migrated.core.reasons.staying import Why
from migrated.jail.devpts import INDEX_LIMIT
from migrated.probe.fds import Descriptor, kernel_device
from migrated.probe.other_holders import identity, is_held_elsewhere
from migrated.probe.status import ProcessStatus
from migrated.probe.tree import Survey, internal_terminals
from migrated.relay.termios import pseudo_terminal_index
from migrated.resources.interface.check import Check
from migrated.resources.interface.resource import Resource
from migrated.resources.interface.standing_site import per_job
from migrated.resources.tty.guest_side import GuestTerminal
from migrated.resources.tty.home_side import HomeTerminal
from migrated.resources.tty.placed_home import PlacerTerminal
from migrated.resources.tty.placed_host import PlacedTerminal
from migrated.resources.tty.restore_modes import TerminalModeRepair
from omprotocol.reason import Reason


class TerminalsCheck(Check):
    def process_reasons(self, facts: ProcessStatus, descriptors: list[Descriptor]) -> list[Reason]:
        """Refuse a session leader on a console: its controlling terminal on the host can only be a pseudo terminal."""
        leads = facts.sid == facts.pid and facts.tty_device != 0
        has_console = any(entry.kind == "tty" and not entry.target.startswith("/dev/pts/") for entry in descriptors)
        for path in (entry.terminal if entry.kind == "master" else entry.target for entry in descriptors):
            if (pseudo_terminal_index(path) or 0) > INDEX_LIMIT:
                return [Why.TERMINAL_NUMBER(path=path)]
        return [Why.CONSOLE()] if leads and has_console else []

    def tree_reasons(self, tree: list[Survey]) -> list[Reason]:
        everything = [entry for one in tree for entry in one.descriptors]
        internal = internal_terminals(everything)
        slaves = {identity(f"/proc/{min(self.pids)}/root{path}") for path in internal}
        reasons = []
        if slaves and is_held_elsewhere(self.pids, internal, slaves):
            reasons.append(Why.SHARED_MASTER(fd=next(entry.fd for entry in everything if entry.kind == "master")))
        if len({entry.key for entry in everything if entry.kind == "tty" and entry.target not in internal}) > 1:
            reasons.append(Why.SEVERAL_TERMINALS())
        if any(_leads_session_on(one, internal) for one in tree):  # as script(1) makes one: a move may end it
            reasons.append(Why.SESSION_TERMINAL())
        return reasons


def _leads_session_on(process: Survey, terminals: set[str]) -> bool:
    facts = process.facts
    devices = {kernel_device(entry.special_device) for entry in process.descriptors if entry.target in terminals}
    return facts.sid == facts.pid and facts.tty_device != 0 and facts.tty_device in devices


TERMINALS = Resource(
    "tty",
    TerminalsCheck,
    HomeTerminal,
    GuestTerminal,
    daemon=TerminalModeRepair,
    placer=[PlacerTerminal],
    placed=per_job(PlacedTerminal),
)
