"""Unix sockets in a restore in place: relayed ones get the body's options and datagrams, internal ones are new."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from migrated.core.reasons.returning import WhyNotBack
from migrated.linux.socket_options import Option, set_options
from migrated.ptrace.process_state import OpenFile
from migrated.relay.home_end import socket_of
from migrated.relay.messages import SocketOptions
from migrated.resources.interface.errors import NotInPlace
from migrated.resources.interface.home import Home
from migrated.resources.interface.return_side import ProcessReturn, Return, ReturnSide
from migrated.resources.unix.datagram_return import fits, put_back
from migrated.resources.unix.internal import RecreatedSockets
from migrated.resources.unix.messages import InternalSockets
from omprotocol.reason import Reason


class ReturningUnix(ReturnSide):
    def __init__(self, home: Home, back: Return, departed: Mapping[int, list[Option]]) -> None:
        """`departed`: by relay, the options that its socket had when the tree left."""
        super().__init__(home, back)
        self._departed = departed
        links = back.captured.links
        self._relays = {links[relay.number]: relay for relay in home.relays.of("unix") if relay.number in links}
        self._recreated: RecreatedSockets | None = None

    def reasons(self) -> list[Reason]:
        relays, unread = self.home.relays.relays, self.back.captured.unread
        full = sum(relay.is_socket and not fits(relay, unread.get(relay.number, b"")) for relay in relays)
        reasons = [WhyNotBack.SOCKETS_UNREAD(count=full)] if full else []
        waiting = sum(relay.is_waiting for relay in relays)
        return [*reasons, WhyNotBack.UNACCEPTED(count=waiting)] if waiting else reasons

    def match(self, tree: Sequence[ProcessReturn]) -> None:
        sockets = self.back.captured.section(InternalSockets).own_sockets
        self._recreated = RecreatedSockets(sockets, self.home.user, self.home.work_dir / "names")

    def replacement(self, process: ProcessReturn, file: OpenFile) -> int | None:
        assert self._recreated is not None
        return self._relays[file.link].fd if file.link in self._relays else self._recreated.end_of(file)

    def requeue(self) -> None:
        if not put_back(self.home.relays.relays, self.back.captured.unread, self.home.work_dir / "names"):
            raise NotInPlace(self.home.pid, [WhyNotBack.SOCKETS_OVERFULL()])
        # Last, because a relay cannot read a socket that has SO_PASSCRED or SO_PEEK_OFF.
        for link, options in self.back.captured.section(SocketOptions).options.items():
            if (relay := self._relays.get(link)) is not None and relay.fd >= 0:
                with socket_of(relay.fd) as sock:
                    set_options(sock, options, self._departed.get(relay.number))

    def close(self) -> None:
        if self._recreated is not None:
            self._recreated.close()
