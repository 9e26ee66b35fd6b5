"""The regular files that a placed job inherits.

One that is read-only and has a name is opened by that name.  Any other is handed to the file server
(`migrated.mfs.server.standing.inherited_files`).
"""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

from msgspec.structs import replace

from migrated.core.reasons.undoing import NotUndone
from migrated.linux.cached_stat import stat_cached
from migrated.linux.syscalls import copy_descriptor
from migrated.mfs.protocol.inherited_paths import inherited_number
from migrated.mfs.server.shared_descriptions import SharedDescription
from migrated.mfs.server.undo.other_users import with_ancestors
from migrated.probe.fds import Descriptor
from migrated.probe.mounts import kinds_of_mounts
from migrated.resources.files.busy_files import BusyFiles
from migrated.resources.files.fstatfs_emulation import mount_facts
from migrated.resources.files.home_side import HomeFiles
from migrated.resources.files.memfd import PREFIX
from migrated.resources.files.messages import FilePlan
from migrated.resources.files.offset_users import holders_in_session, is_contested
from migrated.resources.files.shared_files import is_appended, is_like_a_log
from migrated.resources.interface.home import Home, Session
from migrated.resources.interface.home_side import Move
from migrated.resources.interface.placed_home import JobStart, PlacerSide, refusal_of
from migrated.resources.interface.return_side import Return, ReturnSide
from migrated.wire.messages import BodyEnded, Prepare
from omprotocol.reason import Reason

_STDERR = 2


class PlacerFiles(PlacerSide, HomeFiles):
    def __init__(self, home: Home, placement: JobStart) -> None:
        super().__init__(home, placement)
        self._busy = BusyFiles(home, placement.need_deputy)
        self._handed: dict[int, Descriptor] = {}
        """By number in the file server."""
        self._copies: dict[int, int] = {}
        self._logs: dict[int, SharedDescription] = {}

    @classmethod
    def describe_jail(cls, prepare: Prepare, run_dir: Path) -> None:
        prepare.add(FilePlan(file_systems=kinds_of_mounts(os.getpid()), mount_facts=mount_facts()))

    def classify(self, descriptors: list[Descriptor]) -> list[Descriptor]:
        written: set[tuple[int, int, int]] = set()
        for entry in self._descriptions(descriptors):
            if entry.target.startswith(PREFIX):
                raise refusal_of(entry, "a memfd")
            if entry.access != os.O_RDONLY and entry.fd > _STDERR and self._is_program(entry):
                raise refusal_of(entry, "a program that is open for writing")
            if entry.access != os.O_RDONLY and not entry.flags & os.O_APPEND:
                if (key := (entry.device, entry.inode, entry.access)) in written:  # a return would confuse them
                    raise refusal_of(entry, "a file that it has opened twice for writing")
                written.add(key)
        return descriptors

    @contextlib.contextmanager
    def holding(self) -> Iterator[None]:
        try:
            for entry in self._descriptions(self.home.tree.descriptors):
                self._take(entry)
                if self._files.offsets.is_overfull:
                    raise refusal_of(entry, "one of too many files whose offsets other processes share")
            yield
        finally:
            if self._handed and self.home.session is not None:  # it has not run there, and must not be delayed
                self.home.session.release_files(wait=False)
            self._withdraw()
            self._files.close()
            self._busy.close()

    def describe(self, prepare: Prepare, move: Move) -> None:
        if (watched := self._files.offsets.watched).at_home or watched.logs:
            prepare.add(watched)

    @contextlib.contextmanager
    def returning(self, back: Return) -> Iterator[ReturnSide]:
        self._read_log_offsets()
        for state in back.states:
            for file in state.files:
                if (entry := self._handed_as(file.link)) is not None:
                    file.link, file.inode = entry.target, entry.inode
            state.mappings = [
                one if (entry := self._handed_as(one.name)) is None else replace(one, name=entry.target)
                for one in state.mappings
            ]
        with super().returning(back) as side:
            yield side

    @contextlib.contextmanager
    def ending(self, ended: BodyEnded | None) -> Iterator[None]:
        self._read_log_offsets()
        self._withdraw()
        self._busy.outlast(self.home.pid)
        with super().ending(ended):
            yield

    def why_no_restart(self) -> Reason | None:
        named = (entry.fd for entry in self.home.tree.descriptors if entry.kind == "file")
        with contextlib.suppress(OSError):  # the process has been killed
            if not all(os.stat(f"/proc/{self.home.pid}/fd/{fd}").st_nlink for fd in named):
                return NotUndone.UNDO_OPEN_FILE_REMOVED()
        return None

    def prepare_restart(self) -> dict[int, list[int]]:
        assert self.home.session is not None
        self.home.session.release_files()
        if self._recovered is not None:
            self._recovered.close()
        self._files.close()
        return {}

    def _release(self, session: Session) -> None:
        """The server goes on.  The jail keeps inherited files beyond the body's end, to report their offsets."""
        if self.placement.order.inherited:
            session.release_files()

    def _descriptions(self, descriptors: list[Descriptor]) -> list[Descriptor]:
        """The lowest descriptor of each open regular file."""
        duplicates = self.placement.order.program.duplicates
        return [entry for entry in descriptors if entry.kind in ("file", "deleted") and entry.fd not in duplicates]

    def _is_program(self, entry: Descriptor) -> bool:
        """The held process keeps its files, so running this one would recall the job (busy_files.py)."""
        return entry.kind == "file" and bool(stat_cached(f"/proc/{self.home.pid}/fd/{entry.fd}").st_mode & 0o111)

    def _take(self, entry: Descriptor) -> None:
        program, offsets = self.placement.order.program, self._files.offsets
        same = [one for one in self.home.tree.descriptors if program.duplicates.get(one.fd, one.fd) == entry.fd]
        is_appended_log = any(map(is_appended, same))
        contested = is_appended_log or self._is_contested(entry)  # the first spares the jobs of make a search
        offset = None
        if entry.access != os.O_RDONLY or entry.kind == "deleted":
            offset = self._hand_over(entry, is_contested=contested)
            self._busy.add_descriptor(self.home.pid, entry)
        is_log = is_appended_log or offset is not None
        for one in same if contested else ():
            if is_log:
                offsets.watch_log(one)
            else:
                offset = offsets.keep(self.home.pid, one.fd)
        if offset is not None:
            descriptors = [replace(one, position=offset) if one.fd == entry.fd else one for one in program.descriptors]
            self.placement.order.program = replace(program, descriptors=descriptors)

    def _is_contested(self, entry: Descriptor) -> bool:
        if entry.flags & os.O_PATH:
            return False
        ancestors = with_ancestors([self.home.pid])
        return is_contested(holders_in_session(self.home.pid, entry.fd, ancestors), ancestors)

    def _hand_over(self, entry: Descriptor, *, is_contested: bool) -> int | None:
        """Returns the offset at which the body continues the file, if it is a log."""
        order, server = self.placement.order, self.placement.files
        file = self._files.add(copy_descriptor(self.home.pid, entry.fd))
        is_log = is_like_a_log(entry) and file.is_at_end()
        number = server.add(file.fd, is_log=is_log, is_contested=is_contested, job=order.job)
        order.inherited[entry.fd], self._handed[number], self._copies[number] = number, entry, file.fd
        if (offset := server.next_offset(number)) is not None:
            self._logs[number], file.next_offset = file, offset
        return offset

    def _handed_as(self, link: str) -> Descriptor | None:
        """The file behind a link of the body, with the name that it has at home now."""
        if (entry := self._handed.get(number := inherited_number(link) or 0)) is None:
            return None
        return replace(entry, target=os.readlink(f"/proc/self/fd/{self._copies[number]}"))

    def _read_log_offsets(self) -> None:
        for number, file in self._logs.items():
            file.next_offset = self.placement.files.next_offset(number)

    def _withdraw(self) -> None:
        self._logs.clear()
        while self._handed:
            self.placement.files.remove(self._handed.popitem()[0])
