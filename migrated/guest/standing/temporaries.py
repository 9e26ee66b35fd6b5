"""The temporary files of the jobs in a compiler jail stay on the host, unless a job is captured.

A job's TMPDIR is a symbolic link to /tmp at home.  The job's own mount namespace covers it with a directory in a tmpfs.
So once its files have been copied to /tmp, the job finds them at home under the same paths, and removes them there.

This applies only if the user has not chosen another directory than /tmp.  Jobs are recalled when their files fill a
sixteenth of the host's memory.
"""

import asyncio
import contextlib
import logging
import os
import shutil
from collections.abc import AsyncIterator, Callable
from typing import Final

from msgspec.structs import replace

from migrated.catch.description import ProgramStart
from migrated.core.recall import Cause
from migrated.guest.covers.recall_mount import in_jail
from migrated.jail.standing.packets import SPAWNER_DIR
from migrated.jail.standing.standing_jail import StandingJail
from migrated.linux import syscalls
from migrated.linux.credentials import Credentials, acting_as, give_to
from migrated.mfs.client.job_numbers import JobNumbers
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide
from migrated.wire.messages import BodyEnded
from migrated.wire.placement_messages import HOMES_TMP
from migrated.wire.recall_messages import RecallWanted

_log = logging.getLogger(__name__)
_TMPFS: Final = f"{SPAWNER_DIR}/tmp"
_SIZE: Final = "size=25%"
_USED_MAX: Final = 0.25
"""Beyond this part of the tmpfs its users are recalled, long before a write could fail."""
_CHOOSING: Final = (b"TMPDIR=", b"TMP=", b"TEMP=")
"""The variables that name GCC's directory for temporary files."""
_CHUNK_BYTES: Final = 1 << 20


class JailTemporaries:
    """The tmpfs of one jail.  `link`: the path of the symbolic link at home."""

    def __init__(self, jail: StandingJail, numbers: JobNumbers, link: str) -> None:
        self.link = link
        self.fd = -1
        self._jail, self._numbers = jail, numbers
        self._at_home = asyncio.Lock()

    async def mount(self) -> None:
        """Call this once, before the first job.  Raises OSError."""

        def mount() -> None:
            os.mkdir(_TMPFS)
            syscalls.mount("tmpfs", _TMPFS, "tmpfs", syscalls.MS_NOSUID | syscalls.MS_NODEV, f"mode=711,{_SIZE}")
            self.fd = os.open(_TMPFS, os.O_PATH | os.O_CLOEXEC)

        await in_jail(self._jail.init_pid, mount)

    def close(self) -> None:
        """The jail is gone."""
        if self.fd >= 0:
            os.close(self.fd)

    @property
    def is_filling(self) -> bool:
        """Whether the jobs that have files there should go home."""
        room = os.fstatvfs(self.fd)
        return room.f_blocks - room.f_bfree > _USED_MAX * room.f_blocks

    async def as_job(self, job: int, work: Callable[[], None]) -> None:
        """Call `work` in the jail and as its user.  What that does to home's files goes into the job's undo log."""
        owner = self._jail.spec.owner

        def as_user() -> None:
            with acting_as(Credentials(owner.uid, owner.gid, owner.groups)):
                work()

        async with self._at_home:
            with self._numbers.acting_for(job):
                await in_jail(self._jail.init_pid, as_user)


def uses_default_directory(program: ProgramStart) -> bool:
    """Whether the compiler would put its temporary files into /tmp.  A directory that its user has chosen is used."""
    chosen = {entry.partition(b"=")[2].rstrip(b"/") for entry in program.environment if entry.startswith(_CHOOSING)}
    return chosen <= {os.fsencode(HOMES_TMP)}


class JobTemporaries(GuestSide):
    """The directory of the job `number`.  The constructor raises OSError."""

    def __init__(self, guest: Guest, arrival: Arrival, jail: JailTemporaries, number: int) -> None:
        super().__init__(guest, arrival)
        self._jail, self._number = jail, number
        self._copies: dict[str, tuple[int, int]] = {}
        """The size and mtime of each file when it was copied."""
        self._inodes: dict[str, int] = {}
        self._has_asked = False
        os.mkdir(top := str(number), dir_fd=jail.fd)
        guest.cleanup.callback(shutil.rmtree, top, ignore_errors=True, dir_fd=jail.fd)
        os.chmod(top, 0o755, dir_fd=jail.fd)
        os.mkdir(own := f"{top}/{os.path.basename(jail.link)}", 0o700, dir_fd=jail.fd)
        self._fd = os.open(own, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC, dir_fd=jail.fd)
        guest.cleanup.callback(os.close, self._fd)
        self.covers = {os.path.dirname(jail.link): f"{_TMPFS}/{top}"}

    def adapt(self, program: ProgramStart) -> ProgramStart:
        """Give the directory to the job's user, and return the description with its TMPDIR.  Raises OSError."""
        give_to(self._fd, program.owner.uid, program.owner.gid)
        others = [entry for entry in program.environment if not entry.startswith(b"TMPDIR=")]
        return replace(program, environment=[*others, os.fsencode(f"TMPDIR={self._jail.link}")])

    def check_room(self) -> None:
        """Call this every few seconds."""
        if not self._has_asked and self._jail.is_filling and os.listdir(self._fd):
            self._has_asked = True
            action = "fill its host's room for temporary files"
            self.guest.link.post(RecallWanted(Cause.SYSTEM_CALL, self.guest.spec.pid, name=action))

    @contextlib.asynccontextmanager
    async def detaching(self, departure: Departure) -> AsyncIterator[None]:
        await self._jail.as_job(self._number, self._copy_home)
        copies = {f"{self._jail.link}/{name}": (f"{HOMES_TMP}/{name}", inode) for name, inode in self._inodes.items()}
        for state in (departure.states or {}).values():
            for file in state.files:
                file.link, file.inode = copies.get(file.link, (file.link, file.inode))
            state.mappings = [
                replace(one, name=copies[one.name][0], inode=copies[one.name][1]) if one.name in copies else one
                for one in state.mappings
            ]
        yield

    async def exited(self, ended: BodyEnded, cpu_s: tuple[float, float]) -> None:
        """A job that has run on after a capture has removed only the originals."""
        try:
            if self._copies:
                await self._jail.as_job(self._number, lambda: self._remove_copies(set(self._copies)))
        except OSError as error:
            _log.warning("standing.temporaries_left", extra={"pid": self.guest.spec.pid, "why": str(error)})

    def _copy_home(self) -> None:
        names = set(os.listdir(self._fd))
        self._remove_copies(self._copies.keys() - names)
        for name in names:
            status = os.stat(name, dir_fd=self._fd)
            if self._copies.get(name) != (version := (status.st_size, status.st_mtime_ns)):
                self._copy(name, status.st_mode)
                self._copies[name] = version

    def _copy(self, name: str, mode: int) -> None:
        """O_DSYNC makes a full disk fail this write, and so the capture, instead of a late one."""
        how = os.O_TRUNC if name in self._copies else os.O_CREAT | os.O_EXCL
        with contextlib.ExitStack() as opened:
            source = opened.enter_context(open(os.open(name, os.O_RDONLY | os.O_CLOEXEC, dir_fd=self._fd), "rb"))
            fd = os.open(f"{HOMES_TMP}/{name}", how | os.O_WRONLY | os.O_DSYNC | os.O_NOFOLLOW, mode & 0o777)
            target = opened.enter_context(open(fd, "wb"))
            self._copies[name], self._inodes[name] = (-1, 0), os.fstat(fd).st_ino
            shutil.copyfileobj(source, target, _CHUNK_BYTES)

    def _remove_copies(self, names: set[str]) -> None:
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(f"{HOMES_TMP}/{name}")
            del self._copies[name], self._inodes[name]
