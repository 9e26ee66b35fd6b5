"""Files and directories whose paths are unusual, removed, or not yet assigned."""

import contextlib
import ctypes
import fcntl
import mmap
import os
import signal
from collections.abc import Callable
from pathlib import Path

from steps import equal, main, row, turns


@row("O_TMPFILE")
def tmpfile() -> None:
    fd = os.open(".", os.O_TMPFILE | os.O_RDWR, 0o600)
    os.write(fd, b"nameless")
    mapped, others = mmap.mmap(fd, 8), []
    for turn in turns():
        equal(os.pread(fd, 20, 0), b"nameless" if turn == 1 else b"turn %3d" % (turn - 1))
        mapped[:] = b"turn %3d" % turn
        equal([os.pread(other, 20, 0) for other in others], [b"%d" % other for other in others])
        others += [os.open(".", os.O_TMPFILE | os.O_RDWR | flags, 0o600) for flags in (0, os.O_EXCL)]
        for other in others[-2:]:
            os.write(other, b"%d" % other)
        os.close(others.pop(0))


@row("files of O_TMPFILE get their names after moves, whether made at home or away")
def tmpfile_linked() -> None:
    def nameless(flags: int = 0) -> int:
        fd = os.open(".", os.O_TMPFILE | os.O_RDWR | flags, 0o600)
        os.write(fd, b"first")
        return fd

    def give_name(fd: int, name: str) -> None:
        os.link(f"/proc/self/fd/{fd}", name, dst_dir_fd=here, follow_symlinks=True)
        os.write(fd, b" second")
        equal(os.fstat(fd).st_nlink, 1)
        equal(os.stat(name).st_ino, os.fstat(fd).st_ino)
        equal(Path(name).read_bytes(), b"first second")

    here = os.open(".", os.O_PATH)
    oldest, last, never, named = nameless(), nameless(), nameless(os.O_EXCL), []
    mapped = mmap.mmap(oldest, 5)
    for turn in turns():
        equal(os.pread(oldest, 5, 0), b"first" if turn == 1 else b"%5d" % (turn - 1))
        mapped[:] = b"%5d" % turn
        for fd, name in named:
            os.pwrite(fd, b"%5d" % turn, 0)
            equal(Path(name).read_bytes(), b"%5d second" % turn)
        give_name(last, f"turn-{turn}")
        named.append((last, f"turn-{turn}"))
        last = nameless()
    mapped[:] = b"first"
    give_name(oldest, "oldest")
    with contextlib.suppress(FileNotFoundError):
        give_name(never, "never")
    equal(os.path.exists("never"), False, "that one with O_EXCL has a name")


@row("deleted files that its user could not make again where they were")
def deleted_for_good() -> None:
    def deleted(path: str, mode: int = 0o600) -> int:
        os.makedirs(os.path.dirname(path))
        fd = os.open(path, os.O_RDWR | os.O_CREAT, mode)
        os.unlink(path)
        return fd

    def made(turn: int) -> list[int]:
        fds = [deleted(f"read-only-{turn}/file", 0o400), deleted(f"closed-{turn}/file"), deleted(f"gone-{turn}/file")]
        fds.append(os.open(f"gone-{turn}", os.O_TMPFILE | os.O_RDWR, 0o600))
        os.chmod(f"closed-{turn}", 0o555)
        os.rmdir(f"gone-{turn}")
        Path(f"gone-{turn}").touch()
        return fds

    kept = made(0)
    for turn in turns():
        for fd in kept:
            equal(os.pread(fd, 9, 0), b"x" * os.lseek(fd, 0, os.SEEK_CUR))
            os.write(fd, b"x")
        kept += made(turn)


@row("deleted files that it has opened twice have two offsets")
def deleted_opened_twice() -> None:
    def opened_twice(name: str) -> list[int]:
        Path(name).write_bytes(bytes(99))
        fds = [os.open(name, os.O_RDWR | os.O_NOFOLLOW) for _ in range(2)]
        os.unlink(name)
        return fds

    offsets = dict.fromkeys(opened_twice("first"), 0)
    for turn in turns():
        equal({fd: os.lseek(fd, 0, os.SEEK_CUR) for fd in offsets}, offsets, "offsets")
        offsets |= dict.fromkeys(opened_twice(f"turn-{turn}"), 0)
        for fd in offsets:
            offsets[fd] += len(os.read(fd, fd))


@row("a copy of a descriptor, in whose place it has opened the same file again, has an offset of its own")
def opened_again() -> None:
    Path("file").write_bytes(bytes(9))
    first = os.open("file", os.O_RDONLY)
    second = os.dup(first)
    for turn in turns():
        is_copy = turn % 2 == 1
        os.lseek(first, 1, os.SEEK_SET)
        os.lseek(second, 5, os.SEEK_SET)
        equal(os.lseek(first, 0, os.SEEK_CUR), 5 if is_copy else 1, "the offset")
        os.close(second)
        second = os.open("file", os.O_RDONLY) if is_copy else os.dup(first)


@row("files that were locked and then deleted")
def deleted_and_locked() -> None:
    def locked(name: str) -> list[int]:
        fds = [os.open(f"{name}-{kind}", os.O_RDWR | os.O_CREAT) for kind in ("flock", "lockf")]
        fcntl.flock(fds[0], fcntl.LOCK_EX)
        fcntl.lockf(fds[1], fcntl.LOCK_EX)
        for kind in ("flock", "lockf"):
            os.unlink(f"{name}-{kind}")
        return fds

    kept = locked("first")
    for turn in turns():
        for fd in kept:
            equal(os.pread(fd, 9, 0), b"x" * os.lseek(fd, 0, os.SEEK_CUR))
            os.write(fd, b"x")
        kept += locked(f"turn-{turn}")


@row("open files are of use while it has closed their directory to itself")
def out_of_reach() -> None:
    os.mkdir("room")
    kept = []
    for turn in turns():
        kept.append(os.open(f"room/{turn}", os.O_RDWR | os.O_CREAT))
        os.chmod("room", 0)
        for fd in kept:
            os.ftruncate(fd, turn)
            equal(os.fstat(fd).st_size, turn)
        os.chmod("room", 0o700)


@row("deleted files keep their inode numbers, and a mapping of one can be made writable")
def deleted_and_the_same() -> None:
    calls = ctypes.CDLL(None)

    def deleted(name: str) -> tuple[int, int, mmap.mmap]:
        fd = os.open(name, os.O_RDWR | os.O_CREAT)
        os.write(fd, b"0")
        os.unlink(name)
        mapped = mmap.mmap(fd, 1)
        protect(mapped, mmap.PROT_READ)
        return fd, os.fstat(fd).st_ino, mapped

    def protect(mapped: mmap.mmap, how: int) -> None:
        equal(calls.mprotect(ctypes.byref(ctypes.c_char.from_buffer(mapped)), 1, how), 0, "mprotect")

    kept = [deleted("first")]
    for turn in turns():
        for fd, inode, mapped in kept:
            protect(mapped, mmap.PROT_READ | mmap.PROT_WRITE)
            mapped[0] = turn
            equal((os.fstat(fd).st_ino, os.pread(fd, 1, 0)[0]), (inode, turn))
            protect(mapped, mmap.PROT_READ)
        kept.append(deleted(f"turn-{turn}"))


@row("a file that it had by O_PATH, and has opened under the same number")
def opened_for_good() -> None:
    Path("file").write_bytes(b"x")
    fd = os.open("file", os.O_PATH)
    for turn in turns():
        if turn > 1:
            equal(os.pread(fd, 1, 0), b"x")
        os.close(fd)
        fd = os.open("file", os.O_RDONLY)


def keeps_linked(names: Callable[[int], tuple[str, str]]) -> None:
    """Write to files that were created under the first of their `names` and now have only the second."""

    def made(number: int) -> tuple[int, str]:
        passing, lasting = names(number)
        fd = os.open(passing, os.O_RDWR | os.O_CREAT)
        os.link(passing, lasting)
        os.unlink(passing)
        return fd, lasting

    kept = [made(98), made(99)]
    for turn in turns():
        for fd, name in kept:
            os.pwrite(fd, b"%d %d" % (fd, turn), 0)
            equal(Path(name).read_bytes(), b"%d %d" % (fd, turn), name)
        kept.append(made(turn))


@row("open files whose only name is in another directory by now, as in a maildir")
def linked_elsewhere() -> None:
    os.mkdir("tmp")
    os.mkdir("new")
    keeps_linked(lambda number: (f"tmp/{number}", f"new/{number}"))


@row("open files that were all made under one name, and have others by now")
def linked_namesakes() -> None:
    keeps_linked(lambda number: ("tmp", f"file-{number}"))


@row("names that are no UTF-8, or have ends of lines in them: of open and mapped files, its directory, and itself")
def odd_names() -> None:
    def made(name: bytes) -> tuple[bytes, int, mmap.mmap]:
        fd = os.open(name, os.O_RDWR | os.O_CREAT)
        os.write(fd, b"00")
        return name, fd, mmap.mmap(fd, 2)

    directory = b"d \n\xff\\040"
    names = [b"a\nb", b"caf\xe9", b"x (deleted)", b"n" * 254, b"Icon\r", b"c\x0b\x1cd"]
    os.mkdir(directory)
    os.chdir(directory)
    Path("/proc/self/comm").write_bytes(b"cut in a \xc3")
    signal.alarm(999)
    files = [made(name) for name in names]
    for turn in turns():
        equal(os.path.basename(os.getcwdb()), directory)
        for name, fd, mapped in files:
            mapped[:1] = b"%d" % turn
            mapped.flush()
            os.pwrite(fd, b"%d" % turn, 1)
            equal(Path(os.fsdecode(name)).read_bytes(), b"%d%d" % (turn, turn), repr(name))
        files += [made(b"%d" % turn + name) for name in names]


@row("a working directory and files whose paths have some thousand bytes")
def long_paths() -> None:
    kept = []
    for _ in turns():
        equal([os.pread(fd, 9, 0) for fd in kept], [b"deep"] * len(kept))
        for _ in range(15 if not kept else 0):
            os.mkdir("d" * 200)
            os.chdir("d" * 200)
        Path(f"file-{len(kept)}").write_bytes(b"deep")
        kept.append(os.open(f"file-{len(kept)}", os.O_RDONLY))


@row("removed directories that it has open or stands in, whose names are another's by now")
def directories_made_again() -> None:
    os.mkdir("top")
    top, kept = os.path.abspath("top"), []

    def remove_under_its_feet() -> None:
        os.makedirs(f"{top}/a/b", exist_ok=True)
        kept.append(os.open(f"{top}/a", os.O_RDONLY))
        os.chdir(f"{top}/a/b")
        os.rmdir(f"{top}/a/b")
        os.rmdir(f"{top}/a")
        os.makedirs(f"{top}/a/b")

    remove_under_its_feet()
    for _ in turns():
        equal([os.stat(one).st_nlink for one in (".", *kept)], [0] * (len(kept) + 1), "links of the removed")
        equal([names for _, names, _ in os.walk(top)], [["a"], ["b"], []], "the directories")
        remove_under_its_feet()


@row("a working directory that it enters and removes at every place")
def stands_in_removed() -> None:
    top = os.getcwd()
    for _ in turns():
        equal(os.path.exists("marker"), False, "that it stands where it began")
        os.chdir(top)
        open("marker", "w").close()
        os.mkdir("inner")
        os.chdir("inner")
        os.rmdir("../inner")


if __name__ == "__main__":
    main()
