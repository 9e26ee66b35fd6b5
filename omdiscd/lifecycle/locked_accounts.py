"""Tells whether an administrator has locked an account, which `runuser` ignores.  See shadow(5) and usermod(8)."""

import os
import pwd
import subprocess
import time

from omprotocol.timeouts import scaled

_LOOKUP_S = scaled(10.0)
_DAY_S = 86400


def lock_reason(uid: int) -> str:
    """How the account is locked; empty if it is not.  Blocks.  Raises KeyError, OSError, subprocess.TimeoutExpired."""
    user = pwd.getpwuid(uid)
    entry = subprocess.run(
        ["getent", "shadow", "--", user.pw_name], capture_output=True, text=True, check=False, timeout=_LOOKUP_S
    )
    return _lock_in(user.pw_shell, entry.stdout, time.time())


def _lock_in(shell: str, shadow_entry: str, now_s: float) -> str:
    """The entry is empty for most accounts of a directory service.  A bare "!" only says that no password was set."""
    _, password, *_, last_day, _ = shadow_entry.split(":") if shadow_entry else [""] * 9
    if password.startswith("!") and password.strip("!*"):
        return "its user's password is locked"
    if last_day.isdecimal() and int(last_day) <= now_s // _DAY_S:
        return "its user's account has expired"
    return f"its user's shell is {shell}" if os.path.basename(shell) in ("nologin", "false") else ""
