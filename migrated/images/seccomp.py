"""Remove the jail's seccomp filter from the images.

A jail intercepts system calls of its guest with a filter, which belongs to that jail and must not migrate.  If the
guest has installed filters of its own, they stay.  The jail's is then replaced by one that allows everything, because
the image refers to filters by their index.
"""

import struct
from collections.abc import Callable
from pathlib import Path

from migrated.images.image import edit, edit_core, images_of

NAME = "seccomp.img"
_ALLOW_ALL = struct.pack("=HBBI", 0x06, 0, 0, 0x7FFF0000)  # BPF_RET, SECCOMP_RET_ALLOW


def forget_filter(images_dir: str, is_ours: Callable[[bytes], bool]) -> None:
    """Remove the BPF programs for which `is_ours` is true.  Raises ValueError, OSError."""
    path = Path(images_dir, NAME)
    if not path.exists():
        return
    with edit(path) as entries:
        filters = [one for entry in entries for one in entry.seccomp_filters]
        ours = [one for one in filters if is_ours(one.filter)]
        if len(ours) < len(filters):
            for one in ours:
                one.filter = _ALLOW_ALL
            return
    path.unlink()
    for image in images_of(images_dir, "core-"):
        with edit_core(image) as core:
            if core.HasField("thread_core"):
                core.thread_core.ClearField("seccomp_mode")
                core.thread_core.ClearField("seccomp_filter")
