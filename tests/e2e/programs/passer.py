"""Passes descriptors to and from a parent that stays at home.  passer.py STREAM|SEQPACKET

The child prints its PID, and then obeys one command per line.
"""

import os
import socket
import sys

KIND = getattr(socket, f"SOCK_{sys.argv[1]}")
HOME = os.readlink("/proc/self/ns/pid")
PATH = f"/tmp/passer-{os.getpid()}"


def send_pipe(sock):
    """Send a header without descriptors, and then the read end of a new pipe.  Returns the write end."""
    reader, writer = os.pipe()
    rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, reader.to_bytes(4, sys.byteorder))]
    sock.sendmsg([b"head"], [], 0)
    sock.sendmsg([b"body"], rights, 0)
    os.close(reader)
    return writer


def receive_pipe(sock):
    assert sock.recv(4) == b"head"
    data, (reader,), _, _ = socket.recv_fds(sock, 100, 1)
    assert data == b"body", data
    return reader


def finish(writer):
    os.write(writer, b"through")
    os.close(writer)


def read_all(reader):
    with open(reader, "rb") as pipe:
        return pipe.read()


def serve(sock, server, commands):
    while command := os.read(commands, 1):
        if command == b"r":
            finish(send_pipe(sock))
        elif command == b"s":
            sock.send(read_all(receive_pipe(sock)))
        else:
            sock.send(read_all(receive_pipe(server.accept()[0])))


def obey(sock, commands):
    print("ready", os.getpid(), sep="\n", flush=True)
    for word in map(str.strip, sys.stdin):
        answer = b"done"
        if word == "where":
            answer = b"in place" if os.readlink("/proc/self/ns/pid") == HOME else b"guest"
        elif word == "receive":
            os.write(commands, b"r")
            answer = read_all(receive_pipe(sock))
        elif word == "inside":
            left, right = socket.socketpair()
            with left, right:
                finish(send_pipe(left))
                answer = read_all(receive_pipe(right))
        elif word == "send":
            os.write(commands, b"s")
            writer = send_pipe(sock)
        elif word == "call":
            os.write(commands, b"c")
            with socket.socket(socket.AF_UNIX, KIND) as new:
                new.connect(PATH)
                writer = send_pipe(new)
        if word in ("send", "call"):
            finish(writer)
            answer = sock.recv(100)
        print(answer.decode(), flush=True)


ours, theirs = socket.socketpair(socket.AF_UNIX, KIND)
heard, told = os.pipe()
if child := os.fork():
    theirs.close(), os.close(told)
    with socket.socket(socket.AF_UNIX, KIND) as listener:
        listener.bind(PATH)
        listener.listen()
        ours.send(b"listening")
        serve(ours, listener, heard)
    os.unlink(PATH)
    sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
ours.close(), os.close(heard)
theirs.recv(100)
obey(theirs, told)
