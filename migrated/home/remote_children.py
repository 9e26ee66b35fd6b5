"""Signals for the children that a family has got while away, as home has them: see migrated.deputy.child_proxy."""

from __future__ import annotations

import logging
import os
import signal
import struct
from collections.abc import Callable, Iterator, Mapping

from migrated.core.errors import ProcessGone
from migrated.deputy.channel import KEYS
from migrated.deputy.child_proxy import ProxyChild
from migrated.deputy.create import Deputy
from migrated.wire.messages import BORN_AWAY, Signal
from omprotocol.errors import MosixError

_log = logging.getLogger(__name__)
_INFO = struct.Struct("=i4xi4xi")  # si_signo, si_code, si_pid
_OF_A_HANGUP = (signal.SIGHUP, signal.SIGCONT)
"""What else the kernel sends to a group is the terminal's, and reaches all of it by the deputy."""


class RemoteChildren:
    """Those of one process; `hollows`: the deputies by PID, its own first; `are_there`: the guest has told of one."""

    def __init__(self, hollows: Callable[[], Mapping[int, Deputy]]) -> None:
        self._hollows = hollows
        self._stand_in: ProxyChild | None = None
        self._gets_keys = self.are_there = False

    def are_orphans(self) -> None:
        """The deputy is about to end, and others live on: the stand-in passes on the terminal's keys instead."""
        self.are_there = self._gets_keys = True
        self.stand_in()

    def stand_in(self) -> None:
        """Have somebody stand for them, if there are any.  Only while the original is a deputy."""
        if self.are_there and self._stand_in is None:
            hollow = next(iter(self._hollows().values()))
            try:
                self._stand_in = ProxyChild(hollow)
            except (OSError, MosixError) as error:
                _log.warning("children.out_of_reach", extra={"pid": hollow.pid, "why": str(error)})

    def signals(self) -> Iterator[Signal]:
        """What is to be passed on now; not what the family has sent itself, and so has had."""
        try:
            infos = self._stand_in.take_signals() if self._stand_in is not None else []
        except ProcessGone:
            self._stand_in = None
            yield Signal(signo=signal.SIGKILL, info=b"", pid=BORN_AWAY)
            return
        except OSError:  # it is being killed, or frozen with its cgroup
            return
        for info in infos:
            signo, code, sender = _INFO.unpack_from(info)
            if code > 0 and signo not in _OF_A_HANGUP:
                if self._gets_keys and signo in KEYS:
                    yield Signal(signo=signo, info=info, group=True)
            elif sender not in (os.getpid(), *self._hollows()):
                yield Signal(signo=signo, info=info, pid=BORN_AWAY)

    def last_signals(self) -> list[int]:
        """What their group was sent and they were not, keys included; then as `close`."""
        gets_keys, self._gets_keys = self._gets_keys, True
        signals = [message.signo for message in self.signals()]
        self._gets_keys = gets_keys
        self.close()
        return signals

    def close(self) -> None:
        """Nobody stands for them until the next `stand_in`.  Idempotent."""
        if self._stand_in is not None:
            self._stand_in.close()
            self._stand_in = None
