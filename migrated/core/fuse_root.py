"""A guest's root, and /mfs, are a subdirectory of their FUSE mount rather than the mount's root.

The kernel creates the root inode of a mount before it learns that the file system has ACLs, and so never caches that
inode's ACL.  It would request the ACL for every absolute path that a user other than root looks up, which makes a
stat(2) twenty times as expensive on Linux 7.
"""

from typing import Final

INNER_ROOT: Final = ".openmosix-root"
"""The name of the subdirectory."""
KERNEL_DIRECTORY: Final = ".openmosix-kernel"
"""The name, in the root, of the unlisted directory with the sysfs and cgroup files that a guest had open at home."""
