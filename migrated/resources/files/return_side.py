"""Regular files in a return in place: names and offsets as they are at home now, and files that have no name."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator, Sequence

from migrated.core.reasons.returning import WhyNotBack
from migrated.inplace.restore_tree import TreeRestore
from migrated.linux.credentials import acting_as
from migrated.mfs.server.open_fd_access import Use, uses_of
from migrated.probe.paths import read_path
from migrated.ptrace.process_state import BodyState, OpenFile
from migrated.resources.files.deleted_return import DeletedFiles
from migrated.resources.files.final_offsets import merged_offset
from migrated.resources.files.kernel_files import KernelFiles, is_alias
from migrated.resources.files.messages import MemoryFiles
from migrated.resources.files.originals import Originals
from migrated.resources.files.renamed import update_paths
from migrated.resources.files.shared_files import SharedFiles
from migrated.resources.files.shared_memory_return import NewSharedMemory
from migrated.resources.interface.errors import NotInPlace
from migrated.resources.interface.home import Home
from migrated.resources.interface.return_side import ProcessReturn, Return, ReturnSide


class ReturningFiles(ReturnSide):
    def __init__(self, home: Home, back: Return, shared: SharedFiles, kernel: KernelFiles, copied: Originals) -> None:
        super().__init__(home, back)
        self._shared = shared
        self._kernel = kernel
        self._originals = copied
        self._server = back.source.file_server_pid
        self._nameless: DeletedFiles | None = None
        self._memory = NewSharedMemory()
        self._inodes: dict[tuple[int, int], int] = {}
        self._deputy = next(iter(home.deputies))
        if self._server is not None:
            update_paths(self._deputy, self._server, back.states)
        copied.replace_copies(back.states)

    def match(self, tree: Sequence[ProcessReturn]) -> None:
        memfds = self.back.captured.section(MemoryFiles).own_memory
        self._nameless = DeletedFiles(
            self._deputy, self.home.user, self._server, memfds, self._unserved(), self.back.attachments
        )
        for process in tree:
            process.injected |= self._shared.logs_to_inject(process.files)
            self._keep_home_offsets(process)
            process.injected |= self._kernel.to_inject(process.files)
            process.state.mappings, process.mapped = self._nameless.rename(process.state)
            if (directory := self._working_directory(process.state)) is not None:
                process.mapped[process.state.cwd] = directory
        self._memory.match(tree)
        self._inodes = {(one.state.pid, entry.fd): entry.inode for one in tree for entry in one.present}

    def replacement(self, process: ProcessReturn, file: OpenFile) -> int | None:
        assert self._nameless is not None
        is_in_deputy = self._inodes.get((process.state.pid, file.fd)) == file.inode
        return None if is_in_deputy else self._nameless.descriptor_for(file)

    def fill(self, restore: TreeRestore, groups: Collection[int]) -> None:
        assert self._nameless is not None
        if paths := self._nameless.replaced_meanwhile():
            raise NotInPlace(self.home.pid, [WhyNotBack.OTHER_FILE(path=path) for path in paths])

    def let_go(self) -> None:
        self.back.source.release_files()
        self._shared.close()
        self.close()

    def close(self) -> None:
        self._memory.close()
        if self._nameless is not None:
            self._nameless.close()

    def _unserved(self) -> Iterator[Use]:
        """The tree's files that no file server has.  A local guest's own shim reports its access truthfully."""
        yield from self._originals.uses
        for pid in self.home.local_pids():
            yield from (use._replace(access=os.O_RDWR) for use in uses_of(pid))

    def _working_directory(self, state: BodyState) -> int | None:
        """The shim's descriptor for it, if the deputy cannot enter it by its path.

        Raises NotInPlace now, since a chdir(2) that fails in the deputy would cost the recovery point.
        """
        assert self._nameless is not None
        if read_path(f"/proc/{state.pid}/cwd") == state.cwd or not os.path.isdir(state.cwd):
            return self._nameless.directory_of(state)
        if self._may_search(state.cwd):
            return None
        if (ours := self._nameless.served_directory(state.cwd)) is None or not self._may_search(".", ours):
            raise NotInPlace(self.home.pid, [WhyNotBack.BARRED_DIRECTORY(path=state.cwd)])
        return ours

    def _may_search(self, path: str, directory: int | None = None) -> bool:
        with acting_as(self.home.user):
            return os.access(path, os.X_OK, dir_fd=directory, effective_ids=True)

    def _keep_home_offsets(self, process: ProcessReturn) -> None:
        """For an offset shared with processes at home, keep home's value unless the body has moved it."""
        departed = {entry.fd: entry for entry in process.original.files}
        here = {entry.fd: entry for entry in process.present}
        for file in process.state.files:
            before, after = departed.get(file.fd), here.get(file.fd)
            if before is None or after is None:
                continue
            is_shared_alias = is_alias(file.link) and file.inode == after.inode and str(file.fd) in self._shared.tracked
            if file.link == after.target or is_shared_alias:
                file.offset = merged_offset(self._shared.agreed_offset(before), after.position, file.offset)
