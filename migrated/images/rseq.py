"""The areas for restartable sequences that the images name: which ones this kernel takes, and which bytes it owns.

Functions raise ValueError for a broken image, and OSError.
"""

from collections.abc import Iterator
from pathlib import Path

from migrated.core.page_runs import Run, union
from migrated.core.rseq_area import FLAGS_OFFSET, ORIGINAL_BYTES
from migrated.images.image import images_of, read_first
from migrated.images.processes import core_path, tasks
from migrated.linux import kernel_features
from migrated.linux.kernel_features import Feature


def has_oversized_rseq(images_dir: Path) -> bool:
    """Whether a thread has an area that this kernel would not register.

    It cannot be cut to size: glibc registers each new thread's with the same size, and aborts if that fails.
    """
    return not kernel_features.has(Feature.EXTENSIBLE_RSEQ) and any(
        read_first(path).thread_core.rseq_entry.rseq_abi_size > ORIGINAL_BYTES
        for path in images_of(images_dir, "core-")
    )


def rseq_fields(images_dir: Path) -> dict[int, list[Run]]:
    """By PID, the fields of its threads' areas.  Once CRIU has registered an area, they must not be overwritten.

    They describe the thread on this machine.  From Linux 7.0.10 on, a thread whose area has more than 32 bytes gets
    SIGSEGV if they are not as the kernel has left them (`rseq_set_ids_get_csaddr` in include/linux/rseq_entry.h).
    """
    fields: dict[int, list[Run]] = {}
    for pid, address, _ in _areas(images_dir):
        fields.setdefault(pid, []).append((address, ORIGINAL_BYTES))
    return {pid: union(runs) for pid, runs in fields.items()}


def unknown_flags(images_dir: Path) -> list[tuple[int, int]]:
    """The PID and address of each field `flags` in which a newer kernel may have set bits that this one forbids."""
    if kernel_features.has(Feature.RSEQ_FLAGS):
        return []
    return [(pid, address + FLAGS_OFFSET) for pid, address, size in _areas(images_dir) if size > ORIGINAL_BYTES]


def _areas(images_dir: Path) -> Iterator[tuple[int, int, int]]:
    """The PID, address and size of each registered area."""
    for task in tasks(str(images_dir)):
        for core in filter(Path.exists, (core_path(str(images_dir), tid) for tid in task.threads)):
            if (entry := read_first(core).thread_core.rseq_entry).rseq_abi_pointer:
                yield task.pid, entry.rseq_abi_pointer, entry.rseq_abi_size
