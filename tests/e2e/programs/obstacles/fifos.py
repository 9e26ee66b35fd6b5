"""States of pipes and FIFOs."""

import os
import select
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
