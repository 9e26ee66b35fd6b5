"""The calls that act on an output or can find an input empty, for code whose calls no hook precedes.  Pure.

They are intercepted in the jail of a tree that has left home with such code.  See relay/unhooked_uses.py.
"""

from collections.abc import Sequence
from typing import Final

from migrated.core.syscall_rules import INT
from migrated.core.syscall_table import numbers_of

STANDARD_OUTPUT: Final = 1
"""One descriptor needs no interception: what it gets comes after the last call that was intercepted."""
OUTPUT_POSITIONS: Final = {
    **dict.fromkeys(numbers_of("write writev pwritev2 sendfile vmsplice sendto sendmsg sendmmsg shutdown close"), 0),
    **dict(zip(numbers_of("tee splice"), (1, 2), strict=True)),
}
"""By call: which of its arguments is the descriptor."""
LOOKS: Final = numbers_of("poll ppoll select pselect6 recvfrom recvmsg")
IOCTL, FCNTL, EPOLL_CTL, CLOSE = numbers_of("ioctl fcntl epoll_ctl close")
FIONREAD, FIONBIO, F_SETFL = 0x541B, 0x5421, 4
COMMANDS: Final = {IOCTL: (FIONREAD, FIONBIO), FCNTL: (F_SETFL,)}
"""The calls that are intercepted only with these second arguments."""
_EPOLL_CTL_ADD, _O_NONBLOCK = 1, 0o4000


def is_look(number: int, words: Sequence[int]) -> bool:
    """Whether this call can find an input empty."""
    return number in LOOKS or (number, words[1] & INT) == (IOCTL, FIONREAD)


def polled_descriptor(number: int, words: Sequence[int]) -> int | None:
    """The descriptor for which this call enables looks that are not intercepted: by read(2) or by epoll(7)."""
    if (number, words[1] & INT) == (EPOLL_CTL, _EPOLL_CTL_ADD):
        return words[2] & INT
    sets_flag = (number, words[1] & INT) == (FCNTL, F_SETFL) and words[2] & _O_NONBLOCK
    return words[0] & INT if sets_flag or (number, words[1] & INT) == (IOCTL, FIONBIO) else None
