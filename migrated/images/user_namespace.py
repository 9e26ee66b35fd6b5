"""Remove the jail's user namespace from the images.

CRIU dumps from outside it, and records the ids as the guest sees them.  The next jail brings its own namespace.
"""

from pathlib import Path

from migrated.images.image import edit, images_of, read_first


def forget_user_namespace(images_dir: str) -> None:
    """Make the tasks appear to be in CRIU's own user namespace.  Raises ValueError, OSError."""
    own = read_first(Path(images_dir, "inventory.img")).root_ids.user_ns_id
    for path in images_of(images_dir, "ids-"):
        with edit(path) as tasks:
            for ids in tasks:
                ids.user_ns_id = own
    for path in images_of(images_dir, "userns-"):
        path.unlink()
