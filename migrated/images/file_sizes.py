"""Remove the sizes of files from the images, because a restore insists on them.

Other processes write to the files of a process while it moves: logs and databases grow.  Programs and libraries, which
have a build id, keep their size.
"""

from migrated.images.image import edit_files


def forget_sizes(images_dir: str) -> None:
    """Let files have any size when they are reopened.  Raises ValueError, OSError."""
    with edit_files(images_dir, "reg") as files:
        for file in files:
            if not file.build_id:
                file.ClearField("size")
