"""Whether a deputy stands still, and for whom: somebody at home has stopped it, or it follows its body.  Pure."""

from __future__ import annotations

_SIGCONT, _SIGSTOP, _SIGTSTP = 18, 19, 20  # as on x86-64


class Halt:
    """One per deputy.  Only a SIGCONT, of which `goes_on` is told, ends a stop."""

    def __init__(self) -> None:
        self.body_stopped = False
        self._is_known = False
        self.follows_body = False

    def body(self, *, stopped: bool) -> bool:
        """The body was stopped, or goes on.  Whether its deputy must be stopped now."""
        self.body_stopped = stopped
        must_stop = stopped and not self._is_known
        if stopped:  # whoever has stopped it, its family may let it go on
            self._is_known = self.follows_body = True
        return must_stop

    def seen(self, *, stopped: bool) -> int:
        """What the deputy's present state calls for: SIGSTOP to its body, SIGCONT to the deputy itself, SIGTSTP: it has
        missed the stop that it was told of; 0 nothing.
        """
        if stopped and not self._is_known:
            self._is_known = True
            return _SIGSTOP
        if stopped and self.follows_body and not self.body_stopped:
            self.goes_on()
            return _SIGCONT
        return _SIGTSTP if self.follows_body and self.body_stopped and not stopped else 0

    def goes_on(self) -> None:
        """A SIGCONT has reached the deputy."""
        self.body_stopped = self._is_known = self.follows_body = False
