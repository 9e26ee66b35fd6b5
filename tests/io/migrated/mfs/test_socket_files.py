"""Connecting to a unix socket of home through MFS reaches its proxy socket, and nothing else."""

import asyncio
import os
import socket
import threading
from pathlib import Path

import pytest

from migrated.mfs.modes import ServerConfig, ServerMode
from migrated.mfs.server.socket_files import ANSWER, DIRECTORY, RENAMED, REQUEST
from migrated.resources.unix.listen_guest import bind_at_home
from tests.support.mfs_lab import AWAY, HOME, USER, as_user, in_lab, mounted

pytestmark = [pytest.mark.root, pytest.mark.fuse]
TIMEOUT_S = 60.0


class Keeper(threading.Thread):
    """Creates the requested proxy sockets. `wanted` records their types in order."""

    def __init__(self) -> None:
        super().__init__(daemon=True)
        self.channel, self.far = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.wanted: list[int] = []
        self.proxies: dict[int, socket.socket] = {}

    def run(self) -> None:
        while True:
            request, fds, _, _ = socket.recv_fds(self.channel, REQUEST.size, 1)
            if not request:
                return
            os.close(fds[0])
            number, kind = REQUEST.unpack(request)
            self.wanted.append(kind)
            if number in self.proxies:
                self.proxies.pop(number).close()
            if kind:
                self.proxies[number] = proxy = socket.socket(socket.AF_UNIX, kind)
                proxy.settimeout(TIMEOUT_S)
                proxy.bind(f"{AWAY}/{DIRECTORY.decode()}/{number}")
                if kind == socket.SOCK_STREAM:
                    proxy.listen()
            self.channel.send(ANSWER.pack(number, kind))


def bound(kind: int, path: Path) -> socket.socket:
    made = socket.socket(socket.AF_UNIX, kind)
    made.bind(str(path))
    path.chmod(0o777)
    if kind == socket.SOCK_STREAM:
        made.listen()
    return made


@pytest.mark.parametrize("user", [0, USER])
def test_a_proxy_socket_is_found_by_the_path_of_the_socket(tmp_path: Path, user: int) -> None:
    def work() -> None:
        keeper = Keeper()
        with mounted(user=user, socket_files=keeper.far, options=ServerConfig(ServerMode.BODY)):
            keeper.far.close()
            keeper.start()
            (HOME / "below").mkdir()
            places = [HOME / "stream", HOME / "below" / "stream"]
            servers = [bound(socket.SOCK_STREAM, place) for place in places]
            log = bound(socket.SOCK_DGRAM, HOME / "log")

            def client() -> None:
                for place in (*places, *places):
                    with socket.socket(socket.AF_UNIX) as calling:
                        calling.connect(str(AWAY / place.relative_to(HOME)))
                        calling.send(b"called")
                with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as calling:
                    calling.connect(str(AWAY / "log"))
                    calling.send(b"logged")

            as_user(user, client) if user else client()
            assert keeper.wanted == [socket.SOCK_STREAM, socket.SOCK_STREAM, socket.SOCK_DGRAM]
            for proxy in (*keeper.proxies.values(),):
                if proxy.type == socket.SOCK_DGRAM:
                    assert proxy.recv(10) == b"logged"
                else:
                    assert [proxy.accept()[0].recv(10) for _ in range(2)] == [b"called"] * 2
            for server in (*servers, log):
                server.close()
            for path in ("stream", "log"):
                with socket.socket(socket.AF_UNIX) as calling, pytest.raises(ConnectionRefusedError):
                    calling.connect(str(AWAY / path))
            assert keeper.wanted[3:] == [0, 0]
            for proxy in keeper.proxies.values():
                proxy.close()
            assert sorted(os.listdir(AWAY)) == ["below", "log", "stream"]

    in_lab(tmp_path, work)


def test_a_working_directory_follows_a_rename_at_home(tmp_path: Path) -> None:
    def work() -> None:
        ours, far = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        ours.settimeout(TIMEOUT_S)
        with mounted(socket_files=far, options=ServerConfig(ServerMode.BODY)):
            far.close()
            (HOME / "one").mkdir()
            (HOME / "unknown").mkdir()
            os.chdir(AWAY / "one")
            (HOME / "unknown").rename(HOME / "other")
            (HOME / "one").rename(HOME / "two")
            request, (directory,), _, _ = socket.recv_fds(ours, REQUEST.size, 1)
            assert REQUEST.unpack(request) == (0, RENAMED)
            path = os.readlink(f"/proc/self/fd/{directory}")
            os.close(directory)
            assert path.endswith("/two")
            assert os.path.exists(AWAY / "two")
            assert os.getcwd() == f"{AWAY}/two"
            os.chdir("/")

    in_lab(tmp_path, work)


def test_a_socket_is_bound_where_another_is_at_home(tmp_path: Path) -> None:
    def work() -> None:
        keeper = Keeper()
        with mounted(socket_files=keeper.far, options=ServerConfig(ServerMode.BODY)):
            keeper.far.close()
            (HOME / "below").mkdir()
            (HOME / "link").symlink_to("below")
            root = f"{AWAY}/{DIRECTORY.decode()}"
            for directory, name in (("/", b"/below/one"), ("/below", b"two"), ("/", b"link/three")):
                place = HOME / directory[1:] / os.fsdecode(name).lstrip("/")
                with bound(socket.SOCK_STREAM, place), socket.socket(socket.AF_UNIX) as server:
                    file = asyncio.run(bind_at_home(server, root, directory, name))
                    assert file >= 0
                    server.listen()
                    assert os.fsencode(server.getsockname()) == name
                    for path in (AWAY / place.relative_to(HOME), f"/proc/self/fd/{file}"):
                        with socket.socket(socket.AF_UNIX) as calling:
                            calling.connect(str(path))
                            assert server.accept()
                    os.close(file)
            with socket.socket(socket.AF_UNIX) as server:
                assert asyncio.run(bind_at_home(server, root, "/", b"below/none")) == -1

    in_lab(tmp_path, work)
