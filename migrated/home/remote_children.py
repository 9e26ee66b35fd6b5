"""Signals for children without a deputy, received at home by the proxy child (`migrated.deputy.child_proxy`)."""

import contextlib
import logging
import os
import signal
import struct
from collections.abc import Callable, Iterator, Mapping

from migrated.core.errors import ProcessGone
from migrated.deputy.channel import KEYS
from migrated.deputy.child_proxy import ProxyChild
from migrated.deputy.create import Deputy
from migrated.wire.messages import REMOTE_CHILDREN, Signal
from omprotocol.errors import MosixError

_log = logging.getLogger(__name__)
_INFO = struct.Struct("=i4xi4xi")  # si_signo, si_code, si_pid
_HANGUP_SIGNALS = (signal.SIGHUP, signal.SIGCONT)
"""Other signals that the kernel sends to a group come from the terminal; the deputy forwards those to the group."""


class RemoteChildren:
    """The children that one tree has forked on its host.

    `deputies` returns the deputies by PID, the root's first.  `exist` is set once the guest has reported such a child.
    """

    def __init__(self, deputies: Callable[[], Mapping[int, Deputy]]) -> None:
        self._deputies = deputies
        self._proxy: ProxyChild | None = None
        self._forwards_keys = self.exist = False

    def orphaned(self) -> None:
        """The deputy is about to exit and leave orphans: from now on the proxy child forwards terminal signals."""
        self.exist = self._forwards_keys = True
        self.ensure_proxy()

    def ensure_proxy(self) -> None:
        """Create the proxy child if it is needed and missing.  Call this only while the original is a deputy."""
        if self.exist and self._proxy is None:
            deputy = next(iter(self._deputies().values()))
            try:
                self._proxy = ProxyChild(deputy)
            except (OSError, MosixError) as error:
                _log.warning("children.out_of_reach", extra={"pid": deputy.pid, "why": str(error)})

    def succeed_root(self) -> Deputy | None:
        """The root's deputy has been killed: make the proxy child a deputy.  None if there is none, or it is dead."""
        if self._proxy is not None:
            with contextlib.suppress(OSError, MosixError):
                successor, self._proxy = self._proxy.become_deputy(), None
                return successor
        return None

    def signals(self) -> Iterator[Signal]:
        """The signals to forward now.

        Those that the tree itself sent are left out, since the children have had them.
        """
        try:
            infos = self._proxy.take_signals() if self._proxy is not None else []
        except ProcessGone:
            self._proxy = None
            yield Signal(signo=signal.SIGKILL, info=b"", pid=REMOTE_CHILDREN)
            return
        except OSError:  # it is being killed, or frozen with its cgroup
            return
        for info in infos:
            signo, code, sender = _INFO.unpack_from(info)
            if code > 0 and signo not in _HANGUP_SIGNALS:
                if self._forwards_keys and signo in KEYS:
                    yield Signal(signo=signo, info=info, group=True)
            elif sender not in (os.getpid(), *self._deputies()):
                yield Signal(signo=signo, info=info, pid=REMOTE_CHILDREN)

    def last_signals(self) -> list[int]:
        """Close the proxy child, and return the signals that it had not forwarded yet, terminal signals included."""
        forwarded_keys, self._forwards_keys = self._forwards_keys, True
        signals = [message.signo for message in self.signals()]
        self._forwards_keys = forwarded_keys
        self.close()
        return signals

    def close(self) -> None:
        """End the proxy child, until the next `ensure_proxy`.  Idempotent."""
        if self._proxy is not None:
            self._proxy.close()
            self._proxy = None
