"""The user who runs the server, and the explanations shown for actions that this user may not take.

This is for display only. The daemon checks the permission for every request itself.
"""

import grp
import os
from dataclasses import dataclass

from omprotocol.process_rows import user_name

ADMIN_GROUP = "openmosix"


@dataclass(frozen=True)
class ViewUser:
    """The user of this process. `why_not` explains why administration is denied, and is empty if it is allowed."""

    uid: int
    name: str
    is_admin: bool
    why_not: str

    def why_not_process(self, uid: int) -> str:
        """Why the user may not act on a process of `uid`; empty when they may."""
        if self.is_admin or self.uid == uid:
            return ""
        return f"It belongs to {user_name(uid)}; you are {self.name}."


def current_user() -> ViewUser:
    """The user of this process. May block on the name service."""
    uid = os.geteuid()
    try:
        admin_gid = grp.getgrnam(ADMIN_GROUP).gr_gid
    except KeyError:
        admin_gid = None
    is_admin = uid == 0 or (admin_gid is not None and admin_gid in {os.getegid(), *os.getgroups()})
    name = user_name(uid)
    why_not = "" if is_admin else f"This needs root or the group {ADMIN_GROUP}; you are {name}."
    return ViewUser(uid, name, is_admin, why_not)
