"""What a shell on a desktop has beyond a shell of ssh, without being privileged or confined.  Pure."""

import re
from typing import Final

_CAP_WAKE_ALARM: Final = 35
LOGIN_CAPABILITIES: Final = 1 << _CAP_WAKE_ALARM
"""Since systemd 254, pam_systemd(8) gives these to logins at a seat and to each user's service manager."""
HARMLESS_MODES: Final = (" (unconfined)", " (complain)")
"""The ends of AppArmor labels that confine nothing.  In complain mode, as in a classic snap, violations are logged.

The mode at the end of a stack of profiles, such as "NAME//&unconfined (enforce)", is that of the whole stack.
"""
_UNCONFINED: Final = re.compile(r"unconfined|\w+:\w+:unconfined_(\w+_)?t(:\S+)?")
"""AppArmor's label for no profile, and SELinux contexts.  In USER:ROLE:TYPE:LEVEL, only the type decides."""


def is_privileged(capabilities: int) -> bool:
    """Whether a capability set has more than an ordinary user's login gets."""
    return bool(capabilities & ~LOGIN_CAPABILITIES)


def is_enforcing(label: str) -> bool:
    """Whether an AppArmor profile or SELinux context, as in /proc/PID/attr/current, confines its process."""
    return not _UNCONFINED.fullmatch(label) and not label.endswith(HARMLESS_MODES)
