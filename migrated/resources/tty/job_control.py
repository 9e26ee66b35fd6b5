"""Job control of a tree that is away: home's terminal decides which process group is in the foreground."""

import contextlib
from collections.abc import Callable, Iterable
from signal import SIGTTIN, SIGTTOU, SIGWINCH

from migrated.core.errors import ProcessGone
from migrated.criu.error import WANTS_TERMINAL
from migrated.deputy.channel import ForwardedSignal
from migrated.deputy.remote_calls import give_foreground
from migrated.probe.status import read_facts, stat_fields
from migrated.ptrace.seize import release_all, seize_all
from migrated.relay.termios import read_size
from migrated.resources.interface.home import Home
from migrated.resources.tty.home_input import HomeTerminalSource
from migrated.resources.tty.messages import TerminalSet
from omprotocol.reason import Reason

_SI_KERNEL = 0x80


class TerminalJobControl:
    """Implements JobControl.  `synchronize` tells the host what has changed on the terminal."""

    def __init__(self, home: Home, synchronize: Callable[[], None]) -> None:
        self._home = home
        self._synchronize = synchronize

    @property
    def device(self) -> str:
        relay = self._home.relays.terminal
        return "" if relay is None else relay.descriptor.target

    def stop_reasons(self, stopped: Iterable[int]) -> list[Reason]:
        """CRIU cannot dump a process that was stopped by SIGTTIN or SIGTTOU.

        Attaches to each briefly, because only a tracer sees the stop signal.
        """
        for pid in stopped:
            with contextlib.suppress(ProcessGone):
                held = seize_all(pid)
                release_all(held)
                if held[0].stop_signal in (SIGTTIN, SIGTTOU):
                    return [WANTS_TERMINAL]
        return []

    def is_in_foreground(self) -> bool:
        try:
            stat = stat_fields(self._home.pid)
        except ProcessGone:
            return False
        # A session leader chooses the foreground group itself, so any group counts.
        return stat.tpgid == stat.pgrp or (stat.session == self._home.pid and stat.tpgid > 0)

    def keep_foreground(self) -> bool:
        relay, deputy = self._home.relays.terminal, self._home.deputies.get(self._home.pid)
        with contextlib.suppress(ProcessGone):
            facts = read_facts(self._home.pid)
            if facts.sid != facts.pid or self._home.has_running_group(facts.foreground_pgid):
                return False
            if relay is not None and deputy is not None and (numbers := relay.numbers.get(facts.pid)):
                give_foreground(facts.pid, deputy, numbers[0], facts.pgid)
        return True

    def intercept(self, signal: ForwardedSignal) -> bool:
        relay = self._home.relays.terminal
        if relay is None:
            return False
        if signal.is_from_key and isinstance(relay.source, HomeTerminalSource):
            relay.source.interrupted()
        is_resize = signal.signo == SIGWINCH and signal.code == _SI_KERNEL
        if is_resize:
            self._home.relays.post(TerminalSet(size=read_size(relay.fd)))
        return is_resize

    def before_continue(self) -> None:
        self._synchronize()  # or a job that is back in the foreground is stopped again
