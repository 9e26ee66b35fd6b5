"""Forwards a local port to a port inside a virtual node, like `ssh -L`.

Each connection is made by a thread that enters the node's network namespace.  Closing ends all sockets and threads.
"""

import contextlib
import os
import socket
import threading
from collections.abc import Iterator
from typing import Self


class Tunnel:
    """Listens on a free port of 127.0.0.1, `port`; `init_pid` is a process of the node."""

    def __init__(self, init_pid: int, inner_port: int) -> None:
        self._network = os.open(f"/proc/{init_pid}/ns/net", os.O_RDONLY | os.O_CLOEXEC)
        self._inner_port = inner_port
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self._carried: set[socket.socket] = set()
        self._is_cut = False
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self._thread.join(30)
        os.close(self._network)

    @contextlib.contextmanager
    def cut(self) -> Iterator[None]:
        """End all connections, and carry no new one meanwhile."""
        self._is_cut = True
        for outer in list(self._carried):
            with contextlib.suppress(OSError):  # it has just ended
                outer.shutdown(socket.SHUT_RDWR)
        try:
            yield
        finally:
            self._is_cut = False

    def _serve(self) -> None:
        while True:
            try:
                outer, _ = self._listener.accept()
            except OSError:
                return
            if self._is_cut:
                outer.close()
            else:
                threading.Thread(target=self._carry, args=(outer,), daemon=True).start()

    def _carry(self, outer: socket.socket) -> None:
        _enter_network(self._network)
        try:
            inner = socket.create_connection(("127.0.0.1", self._inner_port), timeout=30)
        except OSError:
            outer.close()
            return
        inner.settimeout(None)
        back = threading.Thread(target=_pump, args=(inner, outer), daemon=True)
        back.start()
        self._carried.add(outer)
        _pump(outer, inner)
        back.join()
        self._carried.remove(outer)
        outer.close()
        inner.close()


def _pump(source: socket.socket, sink: socket.socket) -> None:
    try:
        while data := source.recv(65536):
            sink.sendall(data)
    except OSError:
        pass
    for end, how in ((sink, socket.SHUT_WR), (source, socket.SHUT_RD)):
        try:
            end.shutdown(how)
        except OSError:
            pass


def _enter_network(fd: int) -> None:
    import ctypes

    libc = ctypes.CDLL(None, use_errno=True)
    if libc.setns(fd, 0x40000000) != 0:
        raise OSError(ctypes.get_errno(), "setns")
