"""Prints every fact about its user that a process can learn, as one line of JSON for each line of input.

The first argument is an empty directory of its own, the second the path of a socket on which another process listens.
With "lean" as the third, it leaves out what would bring a placed job home.
"""

import ctypes
import json
import os
import resource
import signal
import socket
import struct
import sys

libc = ctypes.CDLL(None, use_errno=True)
ACL, NO_ID = "system.posix_acl_access", 0xFFFFFFFF
directory, listener, is_lean = sys.argv[1], sys.argv[2], sys.argv[3:] == ["lean"]
os.chdir(directory)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1, signal.SIGRTMIN, signal.SIGCHLD])


def owner(path):
    status = os.stat(path)
    return status.st_uid, status.st_gid


def by_raw_calls(path):
    """As in a program that does not use the C library."""
    old, new = ctypes.create_string_buffer(144), ctypes.create_string_buffer(256)
    libc.syscall(4, path, old)
    libc.syscall(332, -100, path, 0, 0x7FF, new)
    return struct.unpack_from("=2I", old, 28), struct.unpack_from("=2I", new, 20)


def of_new_files():
    os.close(os.open("file", os.O_CREAT | os.O_WRONLY, 0o600))
    os.mkdir("directory", 0o700)
    os.symlink("file", "link")
    os.chown("file", os.getuid(), os.getgroups()[-1])
    entries = [(1, 6, NO_ID), (2, 4, 7), (2, 6, os.getuid()), (4, 0, NO_ID), (16, 6, NO_ID), (32, 0, NO_ID)]
    os.setxattr("file", ACL, struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *one) for one in entries))
    listed = {entry.name: entry.stat(follow_symlinks=False).st_uid for entry in os.scandir()}
    found = [owner("file"), by_raw_calls(b"file"), listed, os.getxattr("file", ACL).hex()]
    try:
        os.chown("file", os.getuid() + 1, -1)
    except PermissionError:
        found.append("it cannot give a file away")
    os.rmdir("directory")
    os.unlink("link")
    os.unlink("file")
    return found


def of_status():
    with open("/proc/self/status") as status:
        return [line for line in status if line.startswith(("Uid", "Gid", "Groups", "Cap", "NoNewPrivs"))]


def text_of(path):
    with open(path) as file:
        return file.read()


def sender_of(signo):
    return signal.sigtimedwait([signo], 60).si_uid


def of_own_signals():
    os.kill(os.getpid(), signal.SIGUSR1)
    if not (child := os.fork()):
        os._exit(0)
    os.waitpid(child, 0)
    return sender_of(signal.SIGUSR1), sender_of(signal.SIGCHLD)


def peer(sock):
    return struct.unpack("3i", sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[1:]


def of_message(sock):
    return struct.unpack("3i", sock.recvmsg(1, socket.CMSG_SPACE(12))[1][0][2])[1:]


def of_pair():
    pair[0].send(b".")
    return peer(pair[1]), of_message(pair[1]), owner(pair[0].fileno())


def of_connection():
    """The listener answers with the uid of its peer."""
    with socket.socket(socket.AF_UNIX) as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        sock.connect(listener)
        return peer(sock), of_message(sock), sock.recv(16).decode()


FACTS = {
    "ids": lambda: (os.getresuid(), os.getresgid(), os.getgroups(), libc.setfsuid(-1)),
    "status": of_status,
    "maps": lambda: [text_of(f"/proc/self/{name}") for name in ("uid_map", "gid_map", "projid_map", "setgroups")],
    "own directory in /proc": lambda: (owner("/proc/self/fd"), by_raw_calls(b"/proc/self/status")),
    "old files": lambda: (owner("."), owner("/etc/passwd"), by_raw_calls(b"."), os.access("/etc/shadow", os.R_OK)),
    "new files": of_new_files,
    "pipes": lambda: (owner(pipe[0]), owner("/dev/stdin"), os.access("/dev/stdin", os.R_OK)),
    "limits": lambda: [resource.getrlimit(kind) for kind in range(16)],
    "signals from home": lambda: (sender_of(signal.SIGUSR1), sender_of(signal.SIGRTMIN)),
    "its own signals": of_own_signals,
    "socket pair": of_pair,
}
pipe, pair = os.pipe(), socket.socketpair()
pair[1].setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
if not is_lean:
    memory, terminal = os.memfd_create("facts"), os.openpty()
    deleted = os.open("deleted", os.O_CREAT | os.O_RDWR, 0o600)
    os.unlink("deleted")
    FACTS["descriptors"] = lambda: [owner(fd) for fd in (memory, terminal[1], deleted)]
    FACTS["connection"] = of_connection
print("ready", flush=True)
for _ in sys.stdin:
    print(json.dumps({name: fact() for name, fact in FACTS.items()}), flush=True)
