"""Keep a signal that was pending at the dump from being delivered twice. Pure.

Such a signal is restored with the body, but is also still queued in the original process, where the deputy reads and
forwards it. This filter drops that duplicate. It also drops signals from timers that expired in the frozen original,
since the body has its own copies of the timers.
"""

from collections import Counter
from collections.abc import Iterable

from migrated.core.stop_state import STOPS

_SI_TIMER, _SI_KERNEL = -2, 0x80
_ITIMER_SIGNALS = frozenset({14, 26, 27})  # SIGALRM, SIGVTALRM, SIGPROF on x86-64


class PendingFilter:
    """Filter for the signals that a deputy forwards; it must see them in order of arrival."""

    def __init__(self, in_image: Iterable[int], in_deputy: Iterable[tuple[int, int]] = ()) -> None:
        """Set up the signals to drop.

        `in_image`: numbers of the signals pending in the image. `in_deputy`: (number, siginfo code) of those pending
        when the process became a deputy.
        """
        self._drop = Counter(in_image)
        self._timers = Counter(signo for signo, code in in_deputy if is_timer(signo, code))

    def forget_stops(self) -> None:
        """Stop expecting duplicates of stop signals: the deputy of a stopped process never forwards them."""
        for signo in STOPS:
            del self._drop[signo]

    def passes(self, signo: int, code: int) -> bool:
        """Whether the signal is new and must be forwarded."""
        if self._drop[signo] > 0:
            self._drop[signo] -= 1
            return False
        if is_timer(signo, code) and self._timers[signo] > 0:
            self._timers[signo] -= 1
            return False
        return True


def is_timer(signo: int, code: int) -> bool:
    """Whether a signal came from a timer of the process itself."""
    return code == _SI_TIMER or (code == _SI_KERNEL and signo in _ITIMER_SIGNALS)
