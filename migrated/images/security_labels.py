"""Remove AppArmor profiles and SELinux contexts that enforce nothing from the images.

CRIU stores only the name of a profile.  Its restore fails on a node that has no profile of that name, and on another
node the name may belong to a profile that does enforce something.  A context fails on any node without SELinux
(validate_lsm in CRIU's criu/lsm.c).
"""

from collections.abc import Iterable

from migrated.core.login_rights import is_enforcing
from migrated.images.image import edit_core, images_of


def forget_profiles(images_dir: str, labels: Iterable[str]) -> None:
    """`labels`: those of the dumped processes, such as "name (complain)".  Raises ValueError, OSError."""
    names = {label.partition(" ")[0].encode() for label in labels if not is_enforcing(label)}
    names.discard(b"unconfined")  # CRIU does not store that
    for image in images_of(images_dir, "core-") if names else ():
        with edit_core(image) as core:
            if core.thread_core.creds.lsm_profile in names:
                core.thread_core.creds.ClearField("lsm_profile")
