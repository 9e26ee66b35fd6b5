"""After a line of input, starts a child by vfork that needs home before its execve, and prints what came of it."""

import ctypes
import errno
import os
import signal
import subprocess
import sys
import threading

AT_HOME = "/sys/class/net/lo/mtu"
REPORT = 'cat; echo once >&7; ls /proc/self/fd; [ $(cut -d" " -f6 /proc/self/stat) = $$ ] && echo leader'


def file_actions() -> str:
    """The actions before the last one must not be repeated, and must keep their effect."""
    path = f"/tmp/spawns-{os.getpid()}"
    reader, writer = os.pipe()
    actions = [
        (os.POSIX_SPAWN_OPEN, 7, path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600),
        (os.POSIX_SPAWN_DUP2, 1, 8),
        (os.POSIX_SPAWN_DUP2, writer, 1),
        (os.POSIX_SPAWN_CLOSE, 2),
        (os.POSIX_SPAWN_OPEN, 0, AT_HOME, os.O_RDONLY, 0),
    ]
    child = os.posix_spawn("/bin/sh", ["sh", "-c", REPORT], {}, file_actions=actions, setsid=True)
    os.close(writer)
    with open(reader) as output, open(path) as written:
        os.unlink(path)
        return f"{output.read().split()} {os.waitpid(child, 0)[1]} {written.read().split()}"


def failure() -> str:
    """The child reports its error through the memory that it shares with its parent."""
    actions = [(os.POSIX_SPAWN_OPEN, 0, f"{AT_HOME}/missing", os.O_RDONLY, 0)]
    try:
        return str(os.posix_spawn("/bin/true", ["true"], {}, file_actions=actions))
    except OSError as error:
        return errno.errorcode[error.errno or 0]


def directory() -> str:
    """subprocess calls vfork itself, so the child runs on its parent's stack."""
    command = ["sh", "-c", "pwd -P; umask; exec grep -E 'Sig(Blk|Ign)' /proc/self/status"]
    return str(subprocess.run(command, cwd="/sys/class", umask=0o27, stdout=subprocess.PIPE).stdout.split())


def threads() -> str:
    results: list[str] = []
    started = [threading.Thread(target=lambda: results.append(directory())) for _ in range(3)]
    for thread in started:
        thread.start()
    for thread in started:
        thread.join()
    return str(results)


def credentials() -> str:
    """For root.  The child goes back to the real group before it needs home."""
    os.setresgid(1234, 0, 0)
    reader, writer = os.pipe()
    actions = [(os.POSIX_SPAWN_DUP2, writer, 1), (os.POSIX_SPAWN_OPEN, 0, AT_HOME, os.O_RDONLY, 0)]
    command = ["grep", "-E", "^([UG]id|Cap(Prm|Eff))", "/proc/self/status"]
    os.waitpid(os.posix_spawn("/bin/grep", command, {}, file_actions=actions, resetids=True), 0)
    return str(os.read(reader, 999).split())


def in_child(function: str, argument: object, flags: int = 0) -> str:
    """The child exits with the result of a function of the C library."""
    libc, stack = ctypes.CDLL(None), ctypes.create_string_buffer(1 << 16)
    flags |= 0x100 | 0x4000 | signal.SIGCHLD  # CLONE_VM, CLONE_VFORK
    return str(os.waitpid(libc.clone(libc[function], ctypes.byref(stack, len(stack)), flags, argument), 0)[1])


def new_root() -> str:
    """For root."""
    return in_child("chroot", b"/tmp")


def new_pipe() -> str:
    return in_child("pipe", ctypes.create_string_buffer(8))


def shared_descriptors() -> str:
    return in_child("chdir", b"/sys/class", 0x400)  # CLONE_FILES


def unnoticed() -> str:
    """The parent hears of no other child than the one whose PID it is given."""
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCHLD])
    actions = [(os.POSIX_SPAWN_OPEN, 0, AT_HOME, os.O_RDONLY, 0)]
    child = os.posix_spawn("/bin/true", ["true"], {}, file_actions=actions)
    heard = signal.sigwaitinfo([signal.SIGCHLD]).si_pid, os.wait()[0]
    return f"{heard == (child, child)} {signal.pthread_sigmask(signal.SIG_BLOCK, [])}"


print("ready", flush=True)
print(globals()[sys.stdin.readline().strip()](), flush=True)
sys.stdin.read()
