"""The uid under which a host's kernel knows a guest.  No account has it, so none can signal, trace or read the guest.

The guest runs in a user namespace in which its own uid and the *private uid* change places (user_namespace.py).  Its
shim stays outside, and serves one user, so the pair belongs to the process and its forks.  The shim's code uses home's
uids throughout.  They are translated where they pass to or from the kernel: see docs/dev/private-uids.md.
"""

import struct
from typing import Final

_SENDER: Final = struct.Struct("=8xi8xI")  # si_code and si_uid of a siginfo
_WITHOUT_SENDER: Final = (-2, -5)  # SI_TIMER, SI_SIGIO
_SWAPS: dict[int, int] = {}


def swap_of(uid: int, private_uid: int) -> dict[int, int]:
    """The translation for a user, in both directions.  Empty if `private_uid` is 0, which stands for none."""
    return {uid: private_uid, private_uid: uid} if private_uid else {}


def choose(uid: int, private_uid: int) -> None:
    """Give the guests of this process, which have `uid` at home, that private uid.  0 stands for none."""
    _SWAPS.update(swap_of(uid, private_uid))


def forget() -> None:
    """Translate nothing from now on: this process has entered the namespace, or needs the kernel's own uids."""
    _SWAPS.clear()


def chosen() -> int:
    """The private uid of this process's guests; 0 if they have none."""
    return next(iter(_SWAPS.values()), 0)


def swapped(uid: int) -> int:
    """Home's uid for one of this kernel, and the reverse."""
    return _SWAPS.get(uid, uid)


def with_swapped_sender(siginfo: bytes) -> bytes:
    """A siginfo for rt_sigqueueinfo(2), with si_uid translated if it has that field."""
    code, uid = _SENDER.unpack_from(siginfo)
    if code > 0 or code in _WITHOUT_SENDER:
        return siginfo
    return siginfo[: _SENDER.size - 4] + struct.pack("=I", swapped(uid)) + siginfo[_SENDER.size :]
