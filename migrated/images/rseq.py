"""Finds areas for restartable sequences that this kernel would not register.

Such an area cannot be cut to size: glibc registers each new thread's with the same size, and aborts if that fails.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from migrated.images.image import images_of, read_first
from migrated.linux import kernel_features
from migrated.linux.kernel_features import Feature

_ORIGINAL_BYTES: Final = 32


def has_oversized_rseq(images_dir: Path) -> bool:
    """Whether a thread in the images has such an area.  Raises ValueError, OSError."""
    return not kernel_features.has(Feature.EXTENSIBLE_RSEQ) and any(
        read_first(path).thread_core.rseq_entry.rseq_abi_size > _ORIGINAL_BYTES
        for path in images_of(images_dir, "core-")
    )
