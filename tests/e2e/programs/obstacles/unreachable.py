"""States in which a file, a directory or a program cannot be opened again by its path."""

import ctypes
import fcntl
import mmap
import os
import shutil
import struct
import subprocess
import tempfile
import time

from job_steps import fork, libc, need_home, say

ACL_WITHOUT_RIGHTS = struct.pack("=I" + "HHi" * 3, 2, 1, 0, -1, 4, 0, -1, 0x20, 0, -1)


def begin(top: str = "/tmp") -> str:
    """Enter a new directory below `top`, and return it."""
    os.chdir(path := tempfile.mkdtemp(dir=top))
    return path


def descend() -> None:
    for _ in range(21):
        os.mkdir("d" * 200), os.chdir("d" * 200)


def closed_directory() -> None:
    path = begin()
    os.chmod(".", 0o600)
    need_home()
    say(os.readlink("/proc/self/cwd") == path, os.access(".", os.X_OK))


def closed_by_acl() -> None:
    """A child stands in the directory."""
    path, (wait, done) = begin(), os.pipe()
    child = fork("child", lambda: (os.read(wait, 1), say(os.readlink("/proc/self/cwd") == path)))
    os.chdir("/")
    os.setxattr(path, "system.posix_acl_access", ACL_WITHOUT_RIGHTS)
    need_home()
    os.write(done, b"x"), os.waitpid(child, 0)


def unreadable_directory() -> None:
    begin(), os.mkdir("open"), os.mkdir("open/inner")
    os.fchmod(fd := os.open("open", os.O_RDONLY), 0o300)
    need_home()
    say(len(list(os.scandir(fd))))


def unreadable_files() -> None:
    """As git writes a pack, which is read-only from the start.  The other file is mapped."""
    begin()
    pack = os.open("pack", os.O_RDWR | os.O_CREAT, 0o444)
    os.write(pack, b"head")
    with open("mapped", "w+b", buffering=0) as file:
        file.write(b"mapped")
        memory = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY)
    os.chmod("mapped", 0)
    need_home()
    say(os.write(pack, b"tail"), os.pread(pack, 9, 0), memory[:], os.readlink(f"/proc/self/fd/{pack}")[-5:])


def below_closed_directory() -> None:
    """The administrator closes /tmp/barred.  Below it, the job has a directory, a file and a path open."""
    path = begin("/tmp/barred/open")
    os.mkdir("inner")
    fds = os.open(".", os.O_RDONLY), os.open("file", os.O_RDWR | os.O_CREAT), os.open("inner", os.O_PATH)
    os.close(os.open("/tmp/bar", os.O_CREAT, 0o600)), os.chmod("/tmp/bar", 0o600)
    while os.access("/tmp/barred", os.X_OK):
        time.sleep(0.02)
    need_home()
    say(os.getcwd() == path, [os.readlink(f"/proc/self/fd/{fd}").removeprefix(path) for fd in fds])
    say(sorted(os.listdir(fds[0])), os.write(fds[1], b"x"))


def with_program(change, name: str = "./cat") -> None:
    """`change` is called while a child runs that program."""
    inode = os.stat(shutil.copy("/bin/cat", name)).st_ino
    with subprocess.Popen([name], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as child:
        child.stdin.write(b"1"), child.stdout.read(1)
        change()
        need_home()
        say(os.stat(f"/proc/{child.pid}/exe").st_ino == inode, child.communicate(b"2")[0])


def program_not_executable() -> None:
    begin(), with_program(lambda: os.chmod("cat", 0o644))


def program_unreadable() -> None:
    begin(), with_program(lambda: os.chmod("cat", 0o100))


def program_renamed() -> None:
    begin(), with_program(lambda: (os.rename("cat", "old"), shutil.copy("/bin/true", "cat")))


def program_beyond_path_max() -> None:
    begin(), descend(), with_program(lambda: None)


def beyond_path_max_on_overlay() -> None:
    """An overlay has no file handles.  One of its open directories has been removed."""
    top = begin("/tmp/overlay")
    descend(), os.mkdir("removed")
    above, removed = os.open("..", os.O_RDONLY), os.open("removed", os.O_PATH)
    os.rmdir("removed")
    with open("file", "w+b", buffering=0) as file:
        file.write(b"deep")
        with_program(lambda: None)
        say(len(os.getcwd()) - len(top), len(os.listdir(above)), file.write(b"er"), os.stat("file").st_size)
        say(os.path.samestat(os.stat("..", dir_fd=removed), os.stat(".")), os.path.isdir("../" * 30 + "proc/self"))


def spawn(script: str, *opens: tuple[int, str, int], directory: int | None = None) -> None:
    """The child of posix_spawn opens these files, enters `directory`, and then needs home."""
    actions, pid = ctypes.create_string_buffer(80), ctypes.c_int()
    libc.posix_spawn_file_actions_init(actions)
    for fd, path, flags in opens:
        libc.posix_spawn_file_actions_addopen(actions, fd, path.encode(), flags, 0o400)
    if directory is not None:
        libc.posix_spawn_file_actions_addfchdir_np(actions, directory)
    libc.posix_spawn_file_actions_addopen(actions, 0, b"/sys/class/net/lo/mtu", os.O_RDONLY, 0)
    command = (ctypes.c_char_p * 4)(b"sh", b"-c", script.encode())
    say(libc.posix_spawn(ctypes.byref(pid), b"/bin/sh", actions, None, command, None), os.waitpid(pid.value, 0)[1])


def deleted_in_vfork() -> None:
    """The parent keeps its lock on the file that the child reopens, and gets none of the child's descriptors."""
    begin(), os.mkdir("removed")
    deleted, removed = os.open("deleted", os.O_RDWR | os.O_CREAT), os.open("removed", os.O_RDONLY)
    os.write(deleted, b"reopened\n"), os.unlink("deleted"), os.rmdir("removed")
    before = os.listdir("/proc/self/fd")
    spawn(
        "cat <&7; echo unnamed >&8; echo read-only >&9; stat -Lc%s /dev/fd/8 /dev/fd/9; ls -a; stat -c%h .",
        (7, f"/proc/self/fd/{deleted}", os.O_RDONLY),
        (8, ".", os.O_TMPFILE | os.O_RDWR),
        (9, "new", os.O_CREAT | os.O_WRONLY),
        directory=removed,
    )
    say(os.listdir("/proc/self/fd") == before)
    need_home()


def locked_in_vfork() -> None:
    """The parent keeps its record lock on a file that the child has opened too."""
    begin()
    fcntl.lockf(fd := os.open("locked.gcda", os.O_RDWR | os.O_CREAT), fcntl.LOCK_SH)
    spawn("true", (7, "locked.gcda", os.O_RDONLY))
    os.waitpid(fork("child", lambda: fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)), 0)
    need_home()
