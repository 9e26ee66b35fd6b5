"""Regular files in a return in place: names and offsets as they are at home now, and files that have no name."""

import os
from collections import defaultdict
from collections.abc import Collection, Sequence

from migrated.core.deleted_suffix import DELETED
from migrated.core.offset_uses import AT_HOME_FROM
from migrated.core.reasons.returning import WhyNotBack
from migrated.deputy.file_locks import read_file_locks
from migrated.inplace.confinement import CHANGED_ROOT
from migrated.inplace.restore_state import possible_users
from migrated.inplace.restore_tree import TreeRestore
from migrated.linux.credentials import Credentials, acting_as
from migrated.probe.paths import LONG_PATH, read_path
from migrated.ptrace.process_state import BodyState, OpenFile
from migrated.resources.files.final_offsets import merged_offset
from migrated.resources.files.held_files import HeldFiles
from migrated.resources.files.injected_files import InjectedFiles, may_open
from migrated.resources.files.kernel_files import KernelFiles, is_alias
from migrated.resources.files.memfd import NewMemfds
from migrated.resources.files.messages import MemoryFiles
from migrated.resources.files.originals import Originals
from migrated.resources.files.renamed import update_paths
from migrated.resources.files.returned_writers import ReturnedWriters
from migrated.resources.files.shared_files import SharedFiles
from migrated.resources.files.shared_memory_return import NewSharedMemory
from migrated.resources.interface.errors import NotInPlace
from migrated.resources.interface.home import Home
from migrated.resources.interface.return_side import ProcessReturn, Return, ReturnSide


class ReturningFiles(ReturnSide):
    def __init__(
        self,
        home: Home,
        back: Return,
        shared: SharedFiles,
        kernel: KernelFiles,
        copied: Originals,
        writers: ReturnedWriters | None,
    ) -> None:
        """Takes ownership of `writers`, which a recovery has kept."""
        super().__init__(home, back)
        living = next(iter(home.deputies), home.pid)  # the root may have been killed
        self._writers = writers or ReturnedWriters(living, back.source.file_server_pid)
        self._shared = shared
        self._kernel = kernel
        self._originals = copied
        self._server = back.source.file_server_pid
        self._injected: InjectedFiles | None = None
        self._users: dict[int, list[Credentials]] = {}
        self._present: dict[int, defaultdict[int | str, set[int]]] = {}
        """The descriptors of each deputy, by inode number and by link."""
        self._memory = NewSharedMemory()
        if self._server is not None:
            update_paths(self._server, back.states)
        copied.replace_copies(back.states)

    def match(self, tree: Sequence[ProcessReturn]) -> None:
        memfds = NewMemfds(self.back.captured.section(MemoryFiles).own_memory, self.back.attachments)
        held = HeldFiles(self.home.user, self._server, self._originals.uses)
        self._injected = InjectedFiles(self.home.user, held, memfds)
        for process in tree:
            process.injected |= self._shared.logs_to_inject(process.files)
            self._shared.offsets.give_back(process)
            self._keep_home_offsets(process)
            process.injected |= self._kernel.to_inject(process.files)
            state = process.state
            present = self._present.setdefault(state.pid, defaultdict(set))
            for entry in process.present:
                present[entry.inode].add(entry.fd)
                present[entry.target].add(entry.fd)
            self._users[state.pid] = user, *_ = possible_users(state.pid)
            _compare_roots(state)
            state.mappings, found = self._injected.mapped_files(state, None if _is_chrooted(state) else user)
            process.mapped = found | process.mapped
            for name in process.mapped:  # the very files
                state.program.versions.pop(name, None)
            if (directory := self._working_directory(state)) is not None:
                process.mapped[state.cwd] = directory
        self._writers.match(tree)
        self._memory.match(tree)

    def replacement(self, process: ProcessReturn, file: OpenFile) -> int | None:
        assert self._injected is not None
        return self._injected.descriptor_for(file) if self._needs_injection(process, file) else None

    def fill(self, restore: TreeRestore, groups: Collection[int]) -> None:
        assert self._injected is not None
        if paths := self._injected.wrongly_mapped(self.back.states):
            raise NotInPlace(self.home.pid, [WhyNotBack.OTHER_FILE(path=path) for path in sorted(paths)])
        self._writers.set_offsets()

    def let_go(self) -> None:
        self.back.source.release_files()
        self._shared.close()
        self.close()

    def close(self) -> None:
        self._memory.close()
        self._writers.close()
        if self._injected is not None:
            self._injected.close()

    def _needs_injection(self, process: ProcessReturn, file: OpenFile) -> bool:
        """Whether the deputy lacks the file, and could not open it.  One in flight has a negative number."""
        is_chrooted = _is_chrooted(process.state)
        is_device = file.kind == "device" and is_chrooted
        if file.kind not in ("file", "directory") and not is_device and not file.link.startswith(LONG_PATH):
            return False
        present = self._present[process.state.pid]
        in_deputy = present[file.inode] if file.kind == "file" else present[file.inode] | present[file.link]
        if file.link.endswith(DELETED) or (file.fd < 0 and file.kind == "file"):
            return file.fd not in in_deputy
        if file.twin in in_deputy or (
            not is_chrooted and may_open(self._users[process.state.pid][0], file.link, file.flags)
        ):
            return False
        # An injection would release the deputy's record locks on the file.
        return not in_deputy or all(lock.fd not in in_deputy for lock in read_file_locks(process.state.pid))

    def _working_directory(self, state: BodyState) -> int | None:
        """The shim's descriptor for it, if the deputy cannot enter it by its path.

        Raises NotInPlace now, since a chdir(2) that fails in the deputy would cost the recovery point.
        """
        assert self._injected is not None
        is_there, users = os.path.isdir(state.cwd), self._users[state.pid]
        if is_there and read_path(f"/proc/{state.pid}/cwd") == state.cwd:
            return None
        if is_there and not _is_chrooted(state) and _may_search(users[0], state.cwd):
            return None
        ours = self._injected.directory(state.cwd)
        if is_there and (ours is None or not any(_may_search(user, ".", ours) for user in users)):
            raise NotInPlace(self.home.pid, [WhyNotBack.BARRED_DIRECTORY(path=state.cwd)])
        return ours

    def _keep_home_offsets(self, process: ProcessReturn) -> None:
        """For an offset shared with processes at home, keep home's value unless the body has moved it."""
        departed = {entry.fd: entry for entry in process.original.files}
        here = {entry.fd: entry for entry in process.present}
        for file in process.state.files:
            before, after = departed.get(file.fd), here.get(file.fd)
            if before is None or after is None or file.is_parted or file.offset >= AT_HOME_FROM:
                continue
            if before.flags & os.O_APPEND and not self._shared.offsets.has(before.inode):
                file.keeps_offset = False  # only the job's own appends have moved it at home
                continue
            is_shared_alias = is_alias(file.link) and file.inode == after.inode and str(file.fd) in self._shared.tracked
            if file.link == after.target or is_shared_alias:
                file.offset = merged_offset(self._shared.agreed_offset(before), after.position, file.offset)
                file.keeps_offset = file.offset == after.position


def _may_search(user: Credentials, path: str, directory: int | None = None) -> bool:
    with acting_as(user):
        return os.access(path, os.X_OK, dir_fd=directory, effective_ids=True)


def _is_chrooted(state: BodyState) -> bool:
    """Whether it has a changed root directory, below which the paths in `state` are not valid."""
    return state.root != "/"


def _compare_roots(state: BodyState) -> None:
    """A changed root directory is no obstacle if the deputy has it too."""
    state.confined = [how for how in state.confined if how != CHANGED_ROOT]
    if state.root != read_path(f"/proc/{state.pid}/root"):
        state.confined.append(CHANGED_ROOT)
