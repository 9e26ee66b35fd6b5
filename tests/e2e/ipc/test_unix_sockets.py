"""Programs away talk with servers and logs of their home through unix sockets."""

from __future__ import annotations

import pytest

from omlab.node import Node
from tests.e2e.conftest import PYTHON, ask, migrate, read_line, start

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]

CALL = """
import socket, sys
calling = socket.socket(socket.AF_UNIX)
calling.connect(sys.argv[1])
calling.send(b"hello\\n")
print(calling.recv(9).decode(), end="")
"""


def test_streams_logs_and_commands_reach_home_from_every_node(home: Node) -> None:
    path = "/tmp/talks"
    with (
        start(home, PYTHON, "/tmp/unix_server.py", path) as server,
        start(home, PYTHON, "/tmp/unix_client.py", path, user="om") as client,
    ):
        assert ask(client, "call before") == "called"
        migrate(home, client, 2, "om")
        migrate(home, client, "home", "om")
        # A local guest, since asyncio has a socketpair.  Connections that it makes now must not keep it from moving.
        assert ask(client, "serve") == "serves"
        assert ask(client, "log at-home") == "logged"
        assert read_line(server) == "1000: <11>at-home"
        for place in (2, 3, "home", 2, "home"):
            migrate(home, client, place, "om")
            assert ask(client, f"call at-{place}") == "called"
            for name in ("before", f"at-{place}"):
                assert ask(client, f"say {name} {name}") == name.upper()
            assert home.run([PYTHON, "-c", CALL, path + ".own"]).stdout == "HELLO\n"
            assert ask(client, f"log at-{place}") == "logged"
            assert read_line(server) == f"1000: <11>at-{place}"
            assert ask(client, f"logger from-{place}") == "0"
            assert read_line(server).endswith(f"from-{place}")
        assert client.stdin is not None
        client.stdin.close()
        assert client.wait() == 0
        assert read_line(server) == "hung up"


def test_no_connection_is_refused_because_the_client_is_moved(home: Node) -> None:
    home.run(["mkdir", "-p", "/tmp/many"], user="om")
    with (
        start(home, PYTHON, "/tmp/caller.py", "serve", "/tmp/many", user="om"),
        start(home, PYTHON, "/tmp/caller.py", "call", "/tmp/many", user="om") as caller,
    ):
        for place in (2, 3, "home", 3, "home"):
            assert ask(caller, "begin") == "calls"
            migrate(home, caller, place, "om")
            assert ask(caller, "end") == "[]", f"on the way to {place}"
