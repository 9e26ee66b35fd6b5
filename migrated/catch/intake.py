"""The placer's end of its connection with the catcher.  It takes a new connection whenever the catcher restarts."""

import asyncio
import contextlib
import socket
from collections.abc import Callable, Iterable
from pathlib import Path

import msgspec

from migrated.catch.description import JobOwner
from migrated.catch.held import HeldProcess
from migrated.catch.messages import (
    BEAT_S,
    Caught,
    FromPlacer,
    OpenHosts,
    RanAway,
    RunsAtHome,
    StillStarting,
    WasPlaced,
    placer_socket,
)
from migrated.catch.packets import PacketChannel
from migrated.catch.tracing import Traced
from migrated.core.reasons.placing import NotPlaced

_DECODER = msgspec.msgpack.Decoder(Caught)


class Intake:
    """Calls `on_caught` for each process that the catcher passes on.  The constructor raises OSError."""

    def __init__(
        self, run_dir: Path, owner: JobOwner, on_caught: Callable[[HeldProcess], None], number: int = 0
    ) -> None:
        self._owner, self._on_caught = owner, on_caught
        self._nodes: list[int] = []
        self._held: dict[int, int] = {}
        self._placed: dict[int, int] = {}
        self._catcher: PacketChannel[Caught] | None = None
        self.has_lost_catcher = False
        """A catcher has ended since this placer started."""
        self._is_beating = False
        self._path = placer_socket(run_dir, owner, number)
        self._path.parent.mkdir(mode=0o700, exist_ok=True)
        self._path.unlink(missing_ok=True)
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
        self._listener.bind(str(self._path))
        self._path.chmod(0o600)
        self._listener.listen()
        Traced.listen_for_stops()
        asyncio.get_running_loop().add_reader(self._listener.fileno(), self._accept)

    def set_hosts(self, nodes: Iterable[int]) -> None:
        """Name the nodes that can start a program now."""
        self._nodes = sorted(nodes)
        self._tell_hosts()

    def close(self) -> None:
        """Take no more processes.  The catcher releases those that are not committed."""
        asyncio.get_running_loop().remove_reader(self._listener.fileno())
        self._path.unlink(missing_ok=True)
        self._listener.close()
        if self._catcher is not None:
            self._catcher.close()

    def _accept(self) -> None:
        with contextlib.suppress(BlockingIOError, ConnectionError):
            connection, _ = self._listener.accept()
            if self._catcher is not None:
                self._catcher.receive()  # what a catcher that has died has left
                self._catcher.close()
            self._catcher = PacketChannel(connection, _DECODER, self._caught, self._lost)
            self._tell_hosts()

    def _lost(self) -> None:
        self.has_lost_catcher = True

    def _caught(self, caught: Caught) -> None:
        try:
            held = HeldProcess(caught, self._report)
        except ProcessLookupError:
            self._report(RunsAtHome(caught.pid, NotPlaced.START_ENDED().to_wire()))
            return
        except OSError:  # the catcher releases it
            self._report(StillStarting())  # the catcher sends nothing more to a placer that it has found silent
            return
        self._held[caught.pid] = caught.node
        if not self._is_beating:
            self._beat_later()
        self._on_caught(held)

    def _beat_later(self) -> None:
        self._is_beating = True
        asyncio.get_running_loop().call_later(BEAT_S, self._beat)

    def _beat(self) -> None:
        self._is_beating = False
        if self._held:
            self._report(StillStarting())
            self._beat_later()

    def _report(self, outcome: FromPlacer) -> None:
        if isinstance(outcome, WasPlaced):
            self._placed[outcome.pid] = self._held.pop(outcome.pid)
        elif isinstance(outcome, RunsAtHome | RanAway):
            self._held.pop(outcome.pid, None)
            self._placed.pop(outcome.pid, None)
        if self._catcher is not None:
            self._catcher.send(outcome)

    def _tell_hosts(self) -> None:
        self._report(OpenHosts(self._owner, self._nodes, self._placed))
