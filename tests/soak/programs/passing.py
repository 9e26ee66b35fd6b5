"""A parent and its workers pass each other open files, pipes and memfds, over a socket pair and a named socket."""

import hashlib
import os
import socket
import tempfile

TURNS = 45


def digest(data):
    return hashlib.pbkdf2_hmac("sha256", data, b"salt", 40_000)


def holding(data, turn):
    """A descriptor from which `data` can be read."""
    if turn % 3 == 0:
        fd, other_end = os.pipe()
        os.write(other_end, data)
        os.close(other_end)
        return fd
    if turn % 3 == 1:
        fd = os.memfd_create("data")
        os.pwrite(fd, data, 0)
        return fd
    fd, _ = tempfile.mkstemp(dir=".")
    os.write(fd, b"skipped" + data)
    os.lseek(fd, len(b"skipped"), os.SEEK_SET)
    return fd


def send(peer, data, turn):
    socket.send_fds(peer, [b"."], [fd := holding(data, turn)])
    os.close(fd)


def receive(peer):
    _, (fd,), _, _ = socket.recv_fds(peer, 1, 1)
    with open(fd, "rb") as file:
        return file.read()


def fork_worker(connect):
    if pid := os.fork():
        return pid
    sum(range(20_000_000))
    peer = connect()
    for turn in range(TURNS):
        send(peer, digest(receive(peer)), turn + 1)
    raise SystemExit


def connect_by_name():
    (peer := socket.socket(socket.AF_UNIX)).connect("socket")
    return peer


near, far = socket.socketpair()
workers = [fork_worker(lambda: far)]
far.close()
with socket.create_server("socket", family=socket.AF_UNIX) as server:
    workers.append(fork_worker(connect_by_name))
    peers = [near, server.accept()[0]]
value = b"start"
for turn in range(TURNS):
    for number, peer in enumerate(peers):
        send(peer, value + bytes([number]), turn)
    value = digest(b"".join(map(receive, peers)))
print(value.hex(), [os.waitpid(pid, 0)[1] for pid in workers])
