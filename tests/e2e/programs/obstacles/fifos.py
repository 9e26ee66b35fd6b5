"""States of pipes and FIFOs."""

import hashlib
import os
import select
import sys
import tempfile

from job_steps import fork, need_home, say, start_orphan


def read_polling(fd: int, count: int) -> bytes:
    data = b""
    while len(data) < count and select.select([fd], [], []) and (part := os.read(fd, count - len(data))):
        data += part
    return data


def shared_pipe() -> None:
    """It polls descriptor 3, and reads less than there is.  Its shell reads the rest."""
    start_orphan()
    say(len(read_polling(3, 70001)))  # more than is copied to it before it asks
    need_home()
    say(read_polling(3, 4))


def pipe_of_a_worker() -> None:
    """The same with O_CLOEXEC, which keeps it away.  In the end it has read all that it was given."""
    shared_pipe()
    with open(3, "rb", buffering=0) as pipe:
        say(hashlib.md5(b"".join(pipe.read(1) for _ in range(4200))).hexdigest())


def fifos_from_home() -> None:
    """One has a writer that waits for room.  The writer of the other has gone."""
    start_orphan()
    full, ended = os.open("full", os.O_RDONLY | os.O_NONBLOCK), os.open("ended", os.O_RDONLY)
    first = read_polling(full, 2), read_polling(ended, 2)
    need_home()
    say(hashlib.md5(first[0] + read_polling(full, 1 << 30)).hexdigest(), first[1], read_polling(ended, 99))


def fifo_for_both() -> None:
    """It has opened one with O_RDWR, whose writer waits for room.  Another writer follows."""
    start_orphan()
    fd = os.open("full", os.O_RDWR)
    data = read_polling(fd, 2)
    need_home()
    data += read_polling(fd, len("".join(f"{n}\n" for n in range(1, 200001))) - 2)
    os.system("printf later > full")
    say(hashlib.md5(data).hexdigest(), read_polling(fd, 5), os.write(fd, b"own"), os.read(fd, 9))


def own_fifos() -> None:
    """As make's jobserver, as a shell's semaphore that has lost its name, and one whose writer has gone."""
    start_orphan()
    os.chdir(tempfile.mkdtemp())
    for name in ("tokens", "removed", "left"):
        os.mkfifo(name)
    tokens, removed = os.open("tokens", os.O_RDWR), os.open("removed", os.O_RDWR)
    left = os.open("left", os.O_RDONLY | os.O_NONBLOCK)
    os.write(tokens, b"++"), os.write(removed, b"--"), os.remove("removed")
    os.system("printf last > left")
    need_home()
    os.system("printf . > tokens"), os.write(removed, b".")
    say(os.read(tokens, 9), os.read(removed, 9), read_polling(left, 9))


def fifo_in_vfork() -> None:
    """The child opens a FIFO, and then a file that needs home.  The reader must see no end of file in between."""
    start_orphan()
    os.mkfifo(path := tempfile.mktemp())
    reader = fork("reader", lambda: say(open(path).read().strip()))
    opens = [(1, path, os.O_WRONLY, 0), (0, "/sys/class", os.O_RDONLY, 0)]
    actions = [(os.POSIX_SPAWN_OPEN, *one) for one in opens]
    for child in (os.posix_spawn("/bin/echo", ["echo", "spawned"], {}, file_actions=actions), reader):
        os.waitpid(child, 0)
    need_home()


if sys.argv[1] == "pipe_of_a_worker":
    os.set_inheritable(3, False)
