"""Corrections of a finished dump for what has happened since the freeze: time has passed, and peers have acted."""

from collections.abc import Sequence
from pathlib import Path

from migrated.images.syscall_restart import set_remaining_timeouts
from migrated.probe.timed_waits import Wait
from migrated.registry.table import RESOURCES


def refresh_images(images: Path, pids: Sequence[int], waits: Sequence[Wait]) -> None:
    """Update the `images` with the remaining timeouts of `waits`, and with each resource kind's corrections.

    `pids`: the dumped processes, which are still frozen.  Raises ValueError, OSError.
    """
    set_remaining_timeouts(str(images), waits)
    for resource in RESOURCES:
        resource.refresh_images(str(images), pids)
