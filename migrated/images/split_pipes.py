"""Give separate ids to the two ends of a pipe whose ends are relayed separately.

A descriptor is passed to the restore under the id of its pipe, so CRIU could not tell the two ends apart.
"""

import os
from collections.abc import Mapping

from migrated.images.image import edit_files


def renumber_write_ends(images_dir: str, renamed: Mapping[int, int]) -> None:
    """Renumber write ends: `renamed` maps the inode of a pipe to the new id.  Raises ValueError, OSError."""
    if not renamed:
        return
    with edit_files(images_dir, "pipe") as ends:
        for end in ends:
            if end.pipe_id in renamed and end.flags & os.O_ACCMODE == os.O_WRONLY:
                end.pipe_id = renamed[end.pipe_id]
