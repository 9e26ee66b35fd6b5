"""Keeps the descriptors that a restore in place closes or replaces in a deputy, so that an abort can put them back.

The relays and the next plan know a pipe or socket only by its number in the deputy.
"""

import contextlib
import fcntl
import os
import resource
from collections.abc import Container, Iterable

from migrated.core.x86 import Call
from migrated.deputy.create import Deputy
from migrated.deputy.inject_fd import inject_descriptor
from migrated.inplace.fd_diff import PATH_KINDS
from migrated.inplace.restore_event_fds import join_sets, leave_sets
from migrated.inplace.restore_state import set_cloexec
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.fds import SET, open_flags
from migrated.ptrace.fd_state import read_open_files
from migrated.ptrace.process_state import OpenFile
from migrated.ptrace.tracee import Tracee


class DescriptorBackup:
    """For one held deputy, whose descriptors other than its own are `files`.  End with `put_back` or `close`.

    `locked`: the paths on which it holds a record lock.  The methods raise OSError or ProcessGone.
    """

    def __init__(self, deputy: Deputy, files: Iterable[OpenFile], locked: Container[str]) -> None:
        self._deputy, self._locked = deputy, locked
        numbers = self._numbers()  # a relay may have had one closed since `files` were read
        self._files = {one.fd: one for one in files if one.fd in numbers}
        self._copies: dict[int, int] = {}
        self._open_files = contextlib.ExitStack()
        """Sets back what has been changed in open files, which outlive a descriptor."""
        self._held = contextlib.ExitStack()

    def keep(self, numbers: Iterable[int]) -> None:
        """Call this before the deputy closes or replaces these descriptors."""
        if new := self._files.keys() & set(numbers) - self._copies.keys():
            _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
            resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
        for number in new:
            self._copies[number] = self._copy(number)

    def keep_flags(self, number: int) -> None:
        """Call this before the status flags of an open file change, which others may share."""
        ours = self._copy(number)
        self._open_files.callback(fcntl.fcntl, ours, fcntl.F_SETFL, fcntl.fcntl(ours, fcntl.F_GETFL))

    def keep_offset(self, wanted: OpenFile) -> None:
        """Call this before an open file gets the offset of `wanted`."""
        ours = self._copy(wanted.fd)
        self._open_files.callback(_seek_back, ours, wanted.offset, os.lseek(ours, 0, os.SEEK_CUR))

    def keep_directory(self) -> int:
        """Returns the shim's descriptor of the deputy's working directory, which is valid until the end."""
        self._held.callback(os.close, ours := os.open(f"/proc/{self._deputy.pid}/cwd", os.O_PATH | os.O_CLOEXEC))
        return ours

    def withhold(self, allowed: Container[str]) -> None:
        """Have `put_back` leave out the files, directories and devices whose paths are not among `allowed`."""
        for one in [self._files[number] for number in self._copies]:
            if one.kind in PATH_KINDS and one.link not in allowed:
                del self._files[one.fd], self._copies[one.fd]

    def put_back(self, main: Tracee) -> None:
        """Give the deputy the descriptors that it had.  `main`: its prepared main thread.

        A new descriptor of a file in `locked` stays, since its close would release the lock.
        """
        with self._held, self._open_files:
            present = [one for one in read_open_files(self._deputy.pid) if one.fd not in self._deputy.own_fds]
            staying = self._files.keys() - self._copies.keys() | {one.fd for one in present if one.link in self._locked}
            new = {one.fd for one in present} - staying
            leave_sets(main, [one for one in present if one.link == SET], new)
            for number in new:
                main.call(Call.CLOSE, number)
            for number in self._copies.keys() - staying:
                if (arrived := inject_descriptor(main, self._deputy.pid, self._deputy, self._copies[number])) != number:
                    main.call(Call.DUP3, arrived, number, 0)
                    main.call(Call.CLOSE, arrived)
            for one in self._files.values():
                if (open_flags(self._deputy.pid, one.fd) ^ one.flags) & os.O_CLOEXEC:
                    set_cloexec(main, one.fd, one.flags)
            # A set with displaced entries is made anew by any restore.
            sets = [one for one in self._files.values() if not one.displaced]
            join_sets(main, self._deputy.pid, sets, self._deputy.stack)

    def close(self) -> None:
        """Drop the copies.  Idempotent."""
        self._held.close()

    def _copy(self, number: int) -> int:
        self._held.callback(os.close, ours := copy_descriptor(self._deputy.pid, number))
        return ours

    def _numbers(self) -> set[int]:
        return set(map(int, os.listdir(f"/proc/{self._deputy.pid}/fd")))


def _seek_back(fd: int, given: int, former: int) -> None:
    if os.lseek(fd, 0, os.SEEK_CUR) == given:  # otherwise a process at home has moved it since
        os.lseek(fd, former, os.SEEK_SET)
