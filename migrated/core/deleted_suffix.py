"""How /proc tells of an open or mapped file whose name is gone.  Source: proc_pid_fd(5), proc_pid_maps(5)."""

from typing import Final

DELETED: Final = " (deleted)"
"""Stands behind the path that it had."""
