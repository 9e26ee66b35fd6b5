"""Keeps a placed job away for the shared mappings of files that its profile explains.  Home judges any other.

A program that can do without the mapping of its output is told that the file system has none; writing also takes fewer
requests.  A mapping is allowed if no other process can use the file while it changes, so that no page need be shared.
"""

import errno
import mmap

from migrated.linux.seccomp_notify import InterceptedCall, answer
from migrated.probe.status import read_profile
from migrated.resources.mappings.guest_side import GuestMappings, shared_file


class PlacedMappings(GuestMappings):
    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if not (name := shared_file(call)):
            return False
        profile, writes = read_profile(call.tid), call.integer(2) & mmap.PROT_WRITE
        if profile.writes_if_mapping_fails and writes:
            answer(listener, call, errno.ENODEV)
        elif name.endswith(profile.maps_unfinished if writes else profile.maps_finished):
            answer(listener, call, None)
        else:
            return super().intercept(listener, call)
        return True
