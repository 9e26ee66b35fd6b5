"""outputs.py OUTPUT TURN BYTES: a child on node 2 writes blocks to OUTPUT, and passes the TURN after each.

The parent then reads without waiting, and prints how many of the blocks were incomplete.
"""

import contextlib
import os
import socket
import subprocess
import sys
import tempfile
import time

_BLOCKS = 20


def _tcp():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)
        writer = socket.create_connection(listener.getsockname())
        return listener.accept()[0].detach(), writer.detach()


def _udp():
    reader, writer = socket.socket(type=socket.SOCK_DGRAM), socket.socket(type=socket.SOCK_DGRAM)
    reader.bind(("127.0.0.1", 0))
    writer.connect(reader.getsockname())
    return reader.detach(), writer.detach()


def _available(fd):
    count = 0
    with contextlib.suppress(BlockingIOError):
        while data := os.read(fd, 1 << 20):
            count += len(data)
    return count


def main(output, turn, block_bytes):
    os.chdir(tempfile.mkdtemp())
    reader, writer = {"pipe": os.pipe, "TCP": _tcp, "UDP": _udp}[output]()
    (asked, ask), (told, tell) = os.pipe(), os.pipe()
    state = os.open("state", os.O_CREAT | os.O_WRONLY | os.O_APPEND, 0o600)
    give, has_given = {
        "pipe": (lambda n: os.write(tell, b"t"), lambda n: os.read(told, 1)),
        "name": (lambda n: os.mkdir(str(n)), lambda n: os.path.exists(str(n))),
        "contents": (lambda n: os.write(state, b"t"), lambda n: os.stat("state").st_size > n),
        "time": (lambda n: os.utime("state", (n, n)), lambda n: os.stat("state").st_mtime == n),
    }[turn]
    os.close(state)
    if not (child := os.fork()):
        os.close(reader), os.close(told), os.close(ask)
        state = os.open("state", os.O_WRONLY | os.O_APPEND)
        os.write(tell, b"r")
        for number in range(_BLOCKS):
            os.read(asked, 1)
            os.write(writer, bytes(block_bytes))
            give(number)
            sum(range(300000))  # a job that sleeps has its held output passed on
        os.read(asked, 1)
        os._exit(0)
    os.close(writer), os.close(tell), os.close(asked), os.set_blocking(reader, False)
    os.read(told, 1)
    subprocess.run(["migrate", str(child), "2"], check=True, stdout=subprocess.DEVNULL)
    read_bytes = incomplete = 0
    for number in range(_BLOCKS):
        os.write(ask, b"a")
        while not has_given(number):
            time.sleep(0.0002)
        read_bytes += _available(reader)
        incomplete += read_bytes < (number + 1) * block_bytes
        if block_bytes > 1 << 16 and output == "pipe":
            break
    with open(f"/run/openmosix/hpc/pid/{child}/where") as where:
        print(incomplete, "incomplete, on node", where.read().strip())
    os.kill(child, 9)


main(sys.argv[1], sys.argv[2], int(sys.argv[3]))
