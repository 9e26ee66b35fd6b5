"""A name or an object that excludes other processes at home does so for a job that takes it while away."""

import pytest

from omlab.node import Node
from tests.e2e.conftest import PYTHON, ask, migrate, start

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
IN_USE = "[Errno 98] Address already in use"


def test_a_bound_address_stays_taken_until_it_is_closed(home: Node) -> None:
    with (
        start(home, PYTHON, "/tmp/evaluator.py", user="om") as job,
        start(home, PYTHON, "/tmp/evaluator.py", user="om") as rival,
    ):
        for made, address, refusal in (
            ("socket.AF_UNIX", "\0lock", "does not listen at it yet"),
            ("socket.AF_UNIX, socket.SOCK_DGRAM", "\0lock", "unix datagram socket"),
            ("socket.AF_INET", ("127.0.0.1", 7650), "has a TCP port at which it does not listen"),
            ("socket.AF_INET", ("127.0.0.1", 0), "has a TCP port at which it does not listen"),
        ):
            migrate(home, job, 2)
            taken = ask(job, f"s = socket.socket({made}); s.bind({address!r}); [s.getsockname()]")
            take = f"socket.socket({made}).bind(*{taken})"
            assert ask(rival, take) == IN_USE
            assert refusal in home.run(["migrate", str(job.pid), "2"], check=False).stderr
            ask(job, "s.close()")
            assert ask(rival, take) == "None"


def test_a_server_that_is_recalled_can_close_its_port_and_bind_it_again_at_once(home: Node) -> None:
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as job:
        ask(job, "address = (s := socket.create_server(('127.0.0.1', 0))).getsockname(); 0")
        for first in ("0", "socket.socket().bind(('127.0.0.1', 7651))"):
            migrate(home, job, 2)
            assert ask(job, f"{first}; s.close(); s = socket.create_server(address); 0") == "0"


def test_a_system_v_semaphore_stays_at_home_and_is_given_back_when_its_holder_ends_away(home: Node) -> None:
    with (
        start(home, PYTHON, "/tmp/evaluator.py", user="om") as job,
        start(home, PYTHON, "/tmp/evaluator.py", user="om") as rival,
    ):
        migrate(home, job, 2)
        number = ask(job, "number = libc.semget(0, 1, 0o600); libc.semctl(number, 0, 16, 1); number")  # SETVAL
        take = f"libc.semop({number}, struct.pack('3h', 0, -1, 0x1800), 1)"  # SEM_UNDO, IPC_NOWAIT
        try:
            assert (ask(job, take), ask(rival, take)) == ("0", "-1")
            assert "last to use a System V semaphore" in home.run(["migrate", str(job.pid), "2"], check=False).stderr
            assert ask(rival, f"libc.semop({number}, struct.pack('3h', 0, 0, 0), 1)") == "0"
            migrate(home, job, 2)
            assert (ask(rival, take), ask(job, "os._exit(0)"), job.wait()) == ("-1", "", 0)
            assert ask(rival, take) == "0"
        finally:
            home.run(["ipcrm", "-s", number])
