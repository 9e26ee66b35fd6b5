"""Builds a jail's specification from home's description of the process.

Home supplies only facts such as IDs and names.  Directories, mounts and what a guest may use are this node's policy.
"""

from pathlib import Path

import msgspec

from migrated.jail.guest_records import GuestSpec
from migrated.jail.needs import JailNeeds
from migrated.jail.spec import JailSpec
from migrated.linux.clock import uptimes_ns
from migrated.mfs.mount_point import mounted_for
from migrated.wire.messages import JailFacts


def jail_spec(spec: GuestSpec, facts: JailFacts, needs: JailNeeds, work_dir: str, images_dir: str) -> JailSpec:
    """The jail this node builds for `facts`.  Raises ValueError or KeyError on absurd or missing facts."""
    own: dict[str, object] = {
        "clocks_ahead_ns": tuple(home - here for home, here in zip(facts["clocks_ns"], uptimes_ns(), strict=True)),
        "mid": spec.migration_id,
        "work_dir": work_dir,
        "images_dir": images_dir,
        "has_private_uid": bool(spec.private_uid),
        "mfs": mounted_for(Path(spec.run_dir), facts["mfs_at_home"]),
    }
    from_home = {name: value for name, value in facts.items() if name in JailFacts.__annotations__}
    built = msgspec.convert(from_home | own, JailSpec)
    built.check()
    if built.pid != spec.pid or built.uid != spec.uid:
        raise ValueError("the process is not the one that was offered")
    return built
