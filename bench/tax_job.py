"""The process that `bench/tax.py` measures.  It runs on the system's Python, and imports nothing of openMosix.

Each line of input, "OPERATION COUNT", is answered with the seconds that so many operations took.  A wrong result ends
the process.  The other ends of its pipes and of its connection belong to processes that stay at home.
"""

import os
import random
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from typing import BinaryIO

PIPE_BLOCK_BYTES, FILE_BLOCK_BYTES = 64 << 10, 1 << 20
WRITTEN = "written"
"""The name of the file that it writes, in its working directory."""
_REQUEST_BYTES = 64


def blocks(count: int, size_bytes: int) -> Iterator[bytearray]:
    """Numbered blocks of random bytes.  Each is valid until the next one is taken."""
    block = bytearray(random.Random(1).randbytes(4096) * (size_bytes // 4096))
    for number in range(count):
        block[:8] = number.to_bytes(8, "big")
        yield block


def check_blocks(source: BinaryIO, count: int, size_bytes: int) -> None:
    """Read the result of `blocks`.  Raises ValueError if it differs."""
    got = bytearray(size_bytes)
    for number, block in enumerate(blocks(count, size_bytes)):
        if source.readinto(got) != size_bytes or got != block:
            raise ValueError(f"block {number} is wrong")


def _write_blocks(sink: BinaryIO, count: int, size_bytes: int) -> None:
    sink.writelines(blocks(count, size_bytes))
    sink.flush()


def _tell(sink: BinaryIO, line: str) -> None:
    sink.write(f"{line}\n".encode())
    sink.flush()


def _leave_at_home(work: Callable[[], None]) -> None:
    """Run `work` in a process that is no descendant of this one, and so does not move with it."""
    if (child := os.fork()) == 0:
        if os.fork() == 0:
            os.closerange(0, 2)
            work()
        os._exit(0)
    os.waitpid(child, 0)


class Job:
    """The operations, each of which takes a count."""

    def __init__(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as server:
            _leave_at_home(lambda: self._echo(server))
            address = server.getsockname()
        (far_input, output), (own_input, far_output) = os.pipe(), os.pipe()
        self._output, self._input = os.fdopen(output, "wb"), os.fdopen(own_input, "rb")
        with open(far_input, "rb") as source, open(far_output, "wb") as sink:
            _leave_at_home(lambda: self._serve_pipes(source, sink))
        self._peer = socket.create_connection(address)
        self._peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def _echo(self, server: socket.socket) -> None:
        client, _ = server.accept()
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := client.recv(_REQUEST_BYTES):
            client.sendall(data)

    def _serve_pipes(self, source: BinaryIO, sink: BinaryIO) -> None:
        self._output.close()
        self._input.close()
        for verb, count in map(bytes.split, source):
            if verb == b"read":
                check_blocks(source, int(count), PIPE_BLOCK_BYTES)
                _tell(sink, "right")
            else:
                _write_blocks(sink, int(count), PIPE_BLOCK_BYTES)

    def write_pipe(self, count: int) -> None:
        _tell(self._output, f"read {count}")
        _write_blocks(self._output, count, PIPE_BLOCK_BYTES)
        if self._input.readline() != b"right\n":
            raise ValueError("the pipe's reader got other bytes")

    def read_pipe(self, count: int) -> None:
        _tell(self._output, f"write {count}")
        check_blocks(self._input, count, PIPE_BLOCK_BYTES)

    def write_file(self, count: int) -> None:
        with open(WRITTEN, "xb") as file:
            _write_blocks(file, count, FILE_BLOCK_BYTES)

    def round_trip(self, count: int) -> None:
        for number in range(count):
            self._peer.sendall(request := number.to_bytes(_REQUEST_BYTES, "big"))
            if self._peer.recv(_REQUEST_BYTES, socket.MSG_WAITALL) != request:
                raise ValueError(f"answer {number} is wrong")

    def create_and_unlink(self, count: int) -> None:
        for number in range(count):
            os.close(os.open(f"file{number}", os.O_WRONLY | os.O_CREAT | os.O_EXCL))
            os.unlink(f"file{number}")

    def start_true(self, count: int) -> None:
        for _ in range(count):
            subprocess.run(["/bin/true"], check=True)


def main() -> None:
    """Obey standard input until it ends."""
    job = Job()
    print("ready", flush=True)
    for operation, count in map(str.split, sys.stdin):
        began = time.perf_counter()
        getattr(job, operation)(int(count))
        print(time.perf_counter() - began, flush=True)


if __name__ == "__main__":
    main()
