"""traffic.py FILE: until its input ends, copies that to its output, talks to an echo server of its own that stays at
home, and writes and reads FILE, all at full speed.  Every block is numbered and checked.  Ends with status 7.
"""

import itertools
import os
import socket
import sys
import threading
import traceback

BLOCK_BYTES, FILE_BLOCKS = 1 << 18, 32
over = threading.Event()


def block(number: int) -> bytes:
    return number.to_bytes(8, "big") * (BLOCK_BYTES // 8)


def numbers():
    return itertools.takewhile(lambda _: not over.is_set(), itertools.count())


def talk() -> None:
    with peer, peer.makefile("rb") as answers:
        for number in numbers():
            peer.sendall(block(number))
            assert answers.read(BLOCK_BYTES) == block(number), f"TCP block {number}"


def write_and_read() -> None:
    with open(sys.argv[1], "w+b", buffering=0) as file, open(sys.argv[1] + ".log", "w", buffering=1) as log:
        for number in numbers():
            at = number % FILE_BLOCKS * BLOCK_BYTES
            os.pwrite(file.fileno(), block(number), at)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            assert os.pread(file.fileno(), BLOCK_BYTES, at) == block(number), f"file block {number}"
            log.write(f"{number}\n")


def checked(work) -> None:
    try:
        work()
    except BaseException:
        traceback.print_exc()
        os._exit(1)


with socket.create_server(("127.0.0.1", 0)) as server:
    if (child := os.fork()) == 0:
        if os.fork() == 0:  # no longer a descendant, so it stays at home
            os.close(0), os.close(1)
            client, _ = server.accept()
            while data := client.makefile("rb", buffering=0).read(BLOCK_BYTES):
                client.sendall(data)
        os._exit(0)
    os.waitpid(child, 0)
    peer = socket.create_connection(server.getsockname())
os.write(1, b"ready\n")
os.read(0, 1)
threads = [threading.Thread(target=checked, args=(work,)) for work in (talk, write_and_read)]
for thread in threads:
    thread.start()
while data := os.read(0, 1 << 16):
    sys.stdout.buffer.write(data)
    sys.stdout.buffer.flush()
over.set()
for thread in threads:
    thread.join()
sys.exit(7)
