"""holder.py KIND [PATH]: sets up one kind of state, prints "ready", and reports on it for each line of input.

The line "begin" sets up state that must be created later.  The program exits at the end of its input.
"""

import ctypes
import fcntl
import mmap
import os
import socket
import stat
import subprocess
import sys

MAP_NORESERVE = 0x4000
kept = []


def memfd():
    fd = os.memfd_create("tool")
    with open("/usr/bin/true", "rb") as program:
        os.write(fd, program.read())
    os.fchmod(fd, 0o750)

    def report(_):
        status = os.fstat(fd)
        code = subprocess.run([f"/proc/self/fd/{fd}"], pass_fds=[fd], check=False).returncode
        return f"{stat.S_IMODE(status.st_mode):o} {status.st_uid} {status.st_gid} {code}"

    return report


def sequence():
    """Reports how often it went on inside a restartable sequence without the kernel's protection."""
    library = ctypes.CDLL(sys.argv[2])
    library.prepare()
    print("ready", flush=True)
    print(library.spin_until_signal(), flush=True)
    sys.exit()


def datagrams():
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    sock.bind(f"\0holder-{os.getpid()}")
    sock.connect(sock.getsockname())
    return lambda _: sock.send(b"x") and sock.recv(1).decode()


def _in_flight(make):
    """One end of a channel is sent at "begin"; any other line receives it and reports what comes through."""
    ours, theirs = socket.socketpair()

    def report(line):
        if line == "begin":
            sent, other = make()
            socket.send_fds(ours, [b"x"], [sent])
            os.close(sent)
            kept.append(other)
            return "begun"
        os.write(kept.pop(), b"through")
        return os.read(socket.recv_fds(theirs, 1, 1)[1][0], 10).decode()

    return report


def pipe_in_flight():
    return _in_flight(os.pipe)


def socket_in_flight():
    return _in_flight(lambda: [end.detach() for end in socket.socketpair()])


def reserving():
    """At "begin" it reserves 2 TiB and uses two pages of that."""

    def report(line):
        if line == "begin":
            kept.append(mmap.mmap(-1, 2 << 40, flags=mmap.MAP_PRIVATE | MAP_NORESERVE))
            kept[0][5 << 30], kept[0][-1] = 1, 2
            return "begun"
        return f"{kept[0][5 << 30]} {kept[0][-1]}"

    return report


def server():
    """Listens and locks at once and again at "begin"; reports the ports."""

    def report(line):
        if line == "begin":
            lock = os.open(f"{sys.argv[2]}{len(kept)}", os.O_RDWR | os.O_CREAT)
            fcntl.flock(lock, fcntl.LOCK_EX)
            kept.append(socket.create_server(("127.0.0.1", 0)))
        return " ".join(str(sock.getsockname()[1]) for sock in kept)

    report("begin")
    return report


def _with_child_born_away(report):
    """At "begin" it forks a child."""

    def either(line):
        if line == "begin":
            kept.append(subprocess.Popen(["cat"], stdin=subprocess.PIPE))
            return "begun"
        return report()

    return either


def directory():
    fd = os.open(sys.argv[2], os.O_RDONLY)
    return _with_child_born_away(lambda: os.fstat(fd).st_ino)


def mapping():
    libc = ctypes.CDLL(None)
    libc.mmap.restype = ctypes.c_void_p
    with open(sys.argv[2], "rb") as file:  # the module mmap would keep a descriptor
        address = libc.mmap(None, 4096, mmap.PROT_READ, mmap.MAP_SHARED, file.fileno(), ctypes.c_long(0))
    return _with_child_born_away(lambda: ctypes.string_at(address, 3).decode())


def named_only():
    """Holds PATH with O_PATH and PATH.own open for reading, without permission to open either."""
    kept.append(os.open(sys.argv[2], os.O_PATH))
    kept.append(os.open(f"{sys.argv[2]}.own", os.O_RDONLY | os.O_CREAT, 0))
    return lambda _: "here"


def set_user_id():
    """Started by root: takes the ids of a set-user-ID-root program run by the user with this uid."""
    os.setresuid(int(sys.argv[2]), 0, 0)
    return lambda _: "here"


answer = globals()[sys.argv[1]]()
print("ready", flush=True)
for said in sys.stdin:
    print(answer(said.strip()), flush=True)
