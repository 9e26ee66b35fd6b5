"""How /proc marks an open or mapped file that has been deleted.  Source: proc_pid_fd(5), proc_pid_maps(5)."""

from typing import Final

DELETED: Final = " (deleted)"
"""The suffix that follows the file's former path."""
