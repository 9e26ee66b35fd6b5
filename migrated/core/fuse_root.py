"""A guest's root, and /mfs, are a directory in their FUSE mount, not the root of that.

The kernel makes the root of a mount before it has heard that there are access lists, and so never remembers that one's.
It would ask for the list at every absolute path of everybody but root: twenty times the cost of a stat(2), on Linux 7.
"""

from typing import Final

INNER_ROOT: Final = ".openmosix-root"
"""Name of that directory."""
