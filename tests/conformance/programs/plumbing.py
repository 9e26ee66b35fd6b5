"""Pipes that a program writes to or reads beside its parent, which stays at home."""

import os
import threading
import time

from steps import equal, main, row, turns, with_peer

RECORD_BYTES = 1000


def records_are_whole(reader: int, writer: int) -> None:
    is_over = threading.Event()

    def mover() -> None:
        os.close(reader)
        for _ in turns():
            for _ in range(300):
                os.write(writer, b"a" * RECORD_BYTES)
        os.write(writer, b"z" * RECORD_BYTES)

    def write_too() -> None:
        while not is_over.is_set():
            os.write(writer, b"h" * RECORD_BYTES)
        os.close(writer)

    def peer() -> None:
        threading.Thread(target=write_too, daemon=True).start()
        with open(reader, "rb", buffering=16 * RECORD_BYTES) as records:
            while record := records.read(RECORD_BYTES):
                equal(len(set(record)), 1, "the number of writers in one record")
                if record.startswith(b"z"):
                    is_over.set()
                time.sleep(0.0001)

    with_peer(mover, peer)


@row("small writes to a full pipe are not mixed with those of another writer", "forks")
def whole_writes() -> None:
    records_are_whole(*os.pipe())


@row("the same for a FIFO", "forks")
def whole_writes_fifo() -> None:
    os.mkfifo("fifo")
    reader = os.open("fifo", os.O_RDONLY | os.O_NONBLOCK)
    os.set_blocking(reader, True)
    records_are_whole(reader, os.open("fifo", os.O_WRONLY))


if __name__ == "__main__":
    main()
