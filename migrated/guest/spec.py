"""Builds a jail's specification from home's description of the process.

Home supplies only facts such as IDs and names.  Directories, mounts and what a guest may use are this node's policy.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec

from migrated.jail.guest_records import GuestSpec
from migrated.jail.spec import JailSpec
from migrated.linux.clock import uptimes_ns
from migrated.mfs.dfsa.identical import fingerprints, identical
from migrated.mfs.dfsa.mount_point import mounted_here

_FROM_HOME = (
    "pid",
    "ppid",
    "pgid",
    "sid",
    "uid",
    "gid",
    "groups",
    "hostname",
    "parents_names",
    "ctty",
    "foreground",
    "foreground_pgid",
    "personality",
    "tty_index",
    "lacks_state",
    "children_from",
    "children_until",
    "limits",
    "has_ipv6",
)


def jail_spec(spec: GuestSpec, facts: dict[str, Any], work_dir: str, images_dir: str) -> JailSpec:
    """The jail this node builds for `facts`.  Raises msgspec.ValidationError, ValueError on absurd facts."""
    theirs = msgspec.convert(facts.get("identical", {}), dict[str, str])
    clocks_ns = msgspec.convert(facts.get("clocks_ns"), tuple[int, int])
    own: dict[str, Any] = {
        "clocks_ahead_ns": tuple(home - here for home, here in zip(clocks_ns, uptimes_ns(), strict=True)),
        "mid": spec.migration_id,
        "work_dir": work_dir,
        "images_dir": images_dir,
        "root": spec.root,
    }
    if spec.root == "mfs":
        run_dir = Path(spec.run_dir)
        own |= {"mfs": mounted_here(run_dir), "dfsa": identical(theirs, fingerprints(run_dir))}
    built = msgspec.convert({name: facts[name] for name in _FROM_HOME if name in facts} | own, JailSpec)
    built.check()
    if built.pid != spec.pid or built.uid != spec.uid:
        raise ValueError("the process is not the one that was offered")
    return built
