"""The logs that a family has in common with others at home (see migrated.mfs.common_logs), from move to move.

Away it writes to them through its file server.  At home it gets the common open files themselves: in place as gifts,
behind its deputy from CRIU.
"""

from __future__ import annotations

import os
from collections.abc import Iterable

from migrated.criu.opened import Opened, opened_files, with_path
from migrated.deputy.body_state import OpenFile
from migrated.deputy.file_locks import read_file_locks
from migrated.jail.kernel import copy_descriptor
from migrated.mfs.common_logs import CommonLog, CommonLogs, writes_by_offset
from migrated.shim.relay_spec import LAST_NEW, RelaySpec
from migrated.survey.descriptors import Descriptor, external_file
from migrated.survey.survey import Survey, held_elsewhere

Images = dict[str, bytes]


class HomeLogs(CommonLogs):
    """Those of one home shim.  All methods raise OSError, those with images ValueError as well."""

    def take(self, found: Survey) -> None:
        """Find those of a frozen family.  A file that it has locked is none: the lock would end with a gift."""
        files = [(one.facts.pid, entry) for one in found.everyone for entry in one.files]
        written = {entry.target: (pid, entry.fd) for pid, entry in files if writes_by_offset(entry.flags)}
        family = {one.facts.pid for one in found.everyone}
        if written and (common := held_elsewhere(family, set(written))):
            locks = {(pid, lock.fd) for pid in family for lock in read_file_locks(pid)}
            for path in common - {entry.target for pid, entry in files if (pid, entry.fd) in locks}:
                self.add(copy_descriptor(*written[path]))

    def departs(self, images: Images) -> None:
        """Learn where the copy will begin: others have written on while the family was dumped."""
        for log in self:
            if (file := _only_writer(images, _path(log))) is not None:
                log.next_offset = file.position

    def conceal(self, images: Images) -> Images:
        """For the way home behind the deputy: the images, with the names by which `specs` hands the logs in."""
        for log in self:
            file = _only_writer(images, _path(log))
            if file is not None and file.position == log.next_offset:
                images = with_path(images, file.description, _link(log))
        return images

    def specs(self) -> list[RelaySpec]:
        """What the guest shim of this node is to take from us for that."""
        return [RelaySpec(LAST_NEW + log.fd, _link(log)[1:], "log", inward=False, outward=False) for log in self]

    def reveal(self, images: Images) -> Images:
        """For the way from there: the images, with the paths of the logs again."""
        for log in self:
            if (file := _only_writer(images, external_file(log.fd))) is not None:
                log.next_offset = file.position
                images = with_path(images, file.description, _path(log))
        return images

    def gifts(self, files: Iterable[OpenFile]) -> dict[int, int]:
        """For the way home in place: the body's number of each log that it writes on -> our descriptor."""
        ours = {(_path(log), log.key[1], log.next_offset): log.fd for log in self}
        theirs = {file.fd: (file.link, file.inode, file.offset) for file in files if writes_by_offset(file.flags)}
        return {number: ours[file] for number, file in theirs.items() if file in ours}

    def agreed_offset(self, entry: Descriptor) -> int:
        """The offset of a file of the survey as far as home knows what the body has done with it."""
        for log in self:
            if log.key == (entry.device, entry.inode) and writes_by_offset(entry.flags) and log.next_offset >= 0:
                return log.next_offset
        return entry.position


def _link(log: CommonLog) -> str:
    return f"/proc/{os.getpid()}/fd/{log.fd}"


def _path(log: CommonLog) -> str:
    return os.readlink(_link(log))


def _only_writer(images: Images, path: str) -> Opened | None:
    """None also when the family has opened it twice: a file server could not tell which is which."""
    files = [file for table in opened_files(images).values() for file in table if file.path == path]
    writers = {file.description: file for file in files if writes_by_offset(file.flags)}
    return writers.popitem()[1] if len(writers) == 1 else None
