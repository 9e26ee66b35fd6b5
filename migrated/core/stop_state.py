"""Keeps the job-control stops of a deputy and its body in step.  Either one may be stopped first.  Pure."""

from collections.abc import Collection

_SIGCONT, _SIGSTOP, _SIGTSTP = 18, 19, 20  # as on x86-64
STOPS = frozenset({19, 20, 21, 22})
"""SIGSTOP, SIGTSTP, SIGTTIN and SIGTTOU. A SIGCONT discards them while they are pending."""


def is_superseded(signo: int, pending: Collection[int]) -> bool:
    """Whether a signal that is to be queued again must be dropped, because of the newer ones that are `pending`.

    A stop signal discards a pending SIGCONT, and the reverse.  The older of the two would then win.
    """
    return _SIGCONT in pending if signo in STOPS else signo == _SIGCONT and not STOPS.isdisjoint(pending)


class StopState:
    """The stop state of one deputy and its body.  Only a SIGCONT, reported through `continued`, ends a stop."""

    def __init__(self) -> None:
        self.body_stopped = False
        self._is_known = False
        self.follows_body = False

    def body(self, *, stopped: bool) -> bool:
        """Record that the body has stopped or continued.  Returns whether the deputy must be stopped now."""
        self.body_stopped = stopped
        must_stop = stopped and not self._is_known
        if stopped:  # whatever caused the stop, a process of its tree may continue the body
            self._is_known = self.follows_body = True
        return must_stop

    def seen(self, *, stopped: bool) -> int:
        """Record whether the deputy is stopped, and return the signal needed to match deputy and body, or 0.

        SIGSTOP: stop the body.  SIGCONT: continue the deputy.  SIGTSTP: the deputy has missed the stop that it was
        sent.
        """
        if stopped and not self._is_known:
            self._is_known = True
            return _SIGSTOP
        if stopped and self.follows_body and not self.body_stopped:
            self.continued()
            return _SIGCONT
        return _SIGTSTP if self.follows_body and self.body_stopped and not stopped else 0

    def continued(self) -> None:
        """Record that the deputy has received a SIGCONT."""
        self.body_stopped = self._is_known = self.follows_body = False
