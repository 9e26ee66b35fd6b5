"""Open files whose names are given to other files by processes at home."""

import contextlib
import mmap
import os
import select
from collections.abc import Callable
from pathlib import Path

from steps import calm, equal, main, row, step, turns, with_peer

OLD = b"old"


def holds(command: str, *, kept_as: str = "") -> None:
    """On every node, open and map a file to which home then applies `command`.  `kept_as`: its path afterwards."""
    held: list[tuple[int, int, mmap.mmap]] = []
    for turn in turns():
        for number, fd, mapped in held:
            equal((os.pread(fd, 3, 0), mapped[:3]), (OLD, OLD), f"the file of turn {number}")
            os.pwrite(fd, b"%d" % turn, 3)
            if kept_as:
                equal(Path(kept_as.format(number)).read_bytes(), OLD + b"%d" % turn)
        os.mkdir(f"d{turn}")
        Path(f"d{turn}/file").write_bytes(OLD)
        fd = os.open(f"d{turn}/file", os.O_RDWR)
        held.append((turn, fd, mmap.mmap(fd, 3, flags=mmap.MAP_PRIVATE)))
        calm(command.format(turn) + f" && mkdir -p d{turn} && echo new > d{turn}/file && chown -R om d{turn}")


@row("files that it has opened and mapped away are deleted, and made anew, at home")
def replaced() -> None:
    holds("rm d{0}/file")


@row("such files are rotated at home")
def rotated() -> None:
    holds("mv d{0}/file d{0}/file.1", kept_as="d{0}/file.1")


@row("their directory is renamed, and made anew, at home")
def directory_rotated() -> None:
    holds("mv d{0} e{0}", kept_as="e{0}/file")


def holds_meanwhile(make_room: Callable[[int], object]) -> None:
    """The parent replaces the file that the moved child has open, at the moment the dump releases the child."""
    reader, writer = os.pipe()
    Path("state").write_text("0")

    def mover() -> None:
        while True:
            with contextlib.suppress(FileNotFoundError), open("state", "rb", buffering=0) as file:
                seen = file.read()
                os.write(writer, b"%9d" % os.getpid())
                if not step():
                    return
                equal(os.pread(file.fileno(), 9, 0), seen, "what it has open")

    def wait_for_tracer(pid: int, *, is_traced: bool) -> None:
        status = Path(f"/proc/{pid}/status")
        while ("TracerPid:\t0\n" in status.read_text()) == is_traced and not select.select([reader], [], [], 0.001)[0]:
            pass

    def peer() -> None:
        os.close(writer)
        for number, pid in enumerate(iter(lambda: os.read(reader, 9), b""), 1):
            wait_for_tracer(int(pid), is_traced=True)
            wait_for_tracer(int(pid), is_traced=False)
            Path("draft").write_text(str(number))
            make_room(number)
            os.rename("draft", "state")

    with_peer(mover, peer)


@row("its file is replaced during moves", "forks")
def replaced_meanwhile() -> None:
    holds_meanwhile(lambda _: None)


@row("its file is rotated during moves", "forks")
def rotated_meanwhile() -> None:
    holds_meanwhile(lambda number: os.rename("state", f"state.{number}"))


if __name__ == "__main__":
    main()
