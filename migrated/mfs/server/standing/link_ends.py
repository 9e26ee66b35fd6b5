"""All that a placer shares with the file server of one link."""

from __future__ import annotations

from pathlib import Path

from migrated.mfs.protocol.lock_shared_page import SharedLockPage
from migrated.mfs.protocol.shareables import Shareables
from migrated.mfs.server.standing.inherited_files import InheritedFiles
from migrated.mfs.server.standing.job_files import JobFiles
from migrated.mfs.server.standing.mapped_files import MappedForWriting
from migrated.mfs.server.standing.order import CompilerOrder, StandingOrder
from migrated.mfs.server.undo.control import UndoControl


class LinkEnds:
    """`state_dir` and `mount_point` are for `UndoControl`.  Raises OSError."""

    def __init__(
        self,
        source: Shareables,
        mapped: MappedForWriting,
        state_dir: Path,
        mount_point: str,
        *,
        for_compilers: bool,
    ) -> None:
        self.state_dir, self.mount_point = state_dir, mount_point
        self.order = (CompilerOrder if for_compilers else StandingOrder)(mapped, source)
        self.files = InheritedFiles(source)
        self.job_files = JobFiles(source)
        self.undo = UndoControl(state_dir, mount_point, source)
        self.locks = SharedLockPage(source)

    @property
    def for_server(self) -> set[int]:
        """The descriptors that a forked server needs."""
        own = self.job_files.servers_end.fileno()
        return {*self.order.for_server, *self.files.for_server, *self.undo.for_server, own}

    def handed_over(self) -> None:
        """In the placer: the server has its ends."""
        self.undo.forked()
        self.job_files.servers_end.close()

    def close(self) -> None:
        """In the placer: close all descriptors but `order.tell`.  Idempotent."""
        self.order.close()
        self.files.close()
        self.job_files.close()
        self.undo.close()
