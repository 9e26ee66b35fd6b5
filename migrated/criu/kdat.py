"""CRIU's cache of kernel features, `/run/criu.kdat`.

Probing the kernel takes CRIU longer than a small dump, so the cache must exist beforehand. CRIU writes it only when
/run is a tmpfs; where it is not, the cache is built in a private mount namespace and copied from there. Every build
of CRIU uses that path, and replaces the cache of another build. So ours is marked by its modification time, and any
other is rebuilt, as is one from before the last boot or the CRIU binary. Blocks for up to a second.
"""

import os
import signal

from migrated.criu.locate import CriuInstallation
from migrated.linux import syscalls
from omprotocol.errors import MosixError

KDAT_PATH = "/run/criu.kdat"


def ensure_kdat(place: CriuInstallation) -> None:
    """Ensure that KDAT_PATH holds a cache for this kernel and this CRIU.

    Needs real root.  Raises MosixError("no-criu") if CRIU cannot build one.
    """
    if not _usable(place):
        _store(_probe(place), _mark_ns(place))


def _store(content: bytes, mark_ns: int) -> None:
    """Rewrite the file in place. Every jail of this node's processes has a mount on it, and replacing the file
    would detach those mounts: CRIU there would lose its cache, and with it the ability to dump.
    """
    fd = os.open(KDAT_PATH, os.O_CREAT | os.O_WRONLY | os.O_NOFOLLOW, 0o600)
    with open(fd, "wb") as file:
        os.fchown(fd, 0, 0)
        file.write(content)
        file.truncate()
        os.utime(fd, ns=(mark_ns, mark_ns))


def _usable(place: CriuInstallation) -> bool:
    try:
        status = os.stat(KDAT_PATH, follow_symlinks=False)
    except OSError:
        return False
    return status.st_uid == 0 and status.st_size > 0 and status.st_mtime_ns == _mark_ns(place)


def _mark_ns(place: CriuInstallation) -> int:
    """The first whole second after both events."""
    return (int(max(_boot_time(), os.stat(place.binary).st_ctime)) + 1) * 10**9


def _boot_time() -> float:
    with open("/proc/stat", encoding="ascii") as file:
        return next((float(line.split()[1]) for line in file if line.startswith("btime ")), 0.0)


def _probe(place: CriuInstallation) -> bytes:
    reader, writer = os.pipe()
    pid = os.fork()
    if pid == 0:
        try:
            os.close(reader)
            _probe_in_namespace(place, writer)
        finally:
            os._exit(1)
    os.close(writer)
    with open(reader, "rb") as file:
        content = file.read()
    os.waitpid(pid, 0)
    if not content:
        raise MosixError("no-criu", f"CRIU could not find out what this kernel offers; try `{place.binary} check`.")
    return content


def _probe_in_namespace(place: CriuInstallation, writer: int) -> None:
    os.unshare(os.CLONE_NEWNS)
    syscalls.mount("none", "/", None, syscalls.MS_REC | syscalls.MS_PRIVATE)
    syscalls.mount("tmpfs", "/run", "tmpfs", syscalls.MS_NOSUID | syscalls.MS_NODEV, "size=1m,mode=755")
    child = os.fork()
    if child == 0:
        try:
            signal.signal(signal.SIGINT, signal.SIG_IGN)
            null = os.open("/dev/null", os.O_RDWR)
            for fd in (0, 1, 2):
                os.dup2(null, fd)
            argv = place.command("check")
            os.execve(argv[0], argv, place.environment())
        finally:
            os._exit(127)
    os.waitpid(child, 0)
    with open(KDAT_PATH, "rb") as file:
        os.write(writer, file.read())
