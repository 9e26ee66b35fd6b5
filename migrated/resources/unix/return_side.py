"""Unix sockets in a restore in place: relayed ones get the body's options, internal ones its data too."""

import contextlib
import itertools
import logging
import os
import socket
from collections.abc import Collection, Mapping, Sequence

from migrated.core.reasons.returning import WhyNotBack
from migrated.inplace.restore_tree import TreeRestore
from migrated.linux.socket_options import Option, set_options
from migrated.linux.syscalls import copy_descriptor
from migrated.ptrace.process_state import OpenFile
from migrated.relay.home_end import socket_of
from migrated.relay.messages import SocketOptions
from migrated.resources.interface.errors import NotInPlace
from migrated.resources.interface.home import Home
from migrated.resources.interface.return_side import ProcessReturn, Return, ReturnSide
from migrated.resources.unix.in_flight import recreate
from migrated.resources.unix.internal import RecreatedSockets
from migrated.resources.unix.messages import InternalSockets
from migrated.resources.unix.original_pairs import SocketPair
from migrated.resources.unix.unread_return import (
    can_join,
    copy_shutdown,
    joining,
    rejoining,
    replace_socket,
)
from migrated.wire.messages import BadMessage
from omprotocol.reason import Reason

_log = logging.getLogger(__name__)


class ReturningUnix(ReturnSide):
    def __init__(
        self, home: Home, back: Return, departed: Mapping[int, list[Option]], originals: Sequence[SocketPair]
    ) -> None:
        """`departed`: by relay, the options that its socket had when the tree left.  `let_go` closes `originals`."""
        super().__init__(home, back)
        self._departed, self._originals = departed, originals
        links = back.captured.links
        self._relays = {links[relay.number]: relay for relay in home.relays.of("unix") if relay.number in links}
        self._recreated: RecreatedSockets | None = None
        unread = {link: back.captured.unread.get(one.number, b"") + one.front for link, one in self._relays.items()}
        self._unread = {link: data for link, data in unread.items() if data and can_join(self._relays[link])}
        """By link: the unread data of each socket that is replaced."""
        replaced = {self._relays[link].number for link in self._unread}
        self._others = [relay for relay in home.relays.relays if relay.number not in replaced]
        self._pairs: dict[str, RecreatedSockets] = {}
        self._internal = back.captured.section(InternalSockets)
        self._passed = [file for one in self._internal.own_sockets for files in one.passed.values() for file in files]
        self._passed_fds: dict[int, int] = {}
        self._opened = contextlib.ExitStack()
        self._tree: Sequence[ProcessReturn] = ()

    def reasons(self) -> list[Reason]:
        unread = self.back.captured.unread
        full = sum(relay.is_socket and bool(unread.get(relay.number) or relay.front) for relay in self._others)
        return [WhyNotBack.SOCKETS_UNREAD(count=full)] if full else []

    def match(self, tree: Sequence[ProcessReturn]) -> None:
        self._tree, held = tree, {(one.state.pid, file.fd) for one in tree for file in one.state.files}
        if any(file.shared is not None and file.shared not in held for file in self._passed):
            raise BadMessage("a descriptor in flight is not the tree's")
        user, names = self.home.user, self.home.work_dir / "names"
        deputies = self.home.all_deputies
        self._recreated = RecreatedSockets(self._internal.own_sockets, user, names, deputies, self._originals)
        for link, data in self._unread.items():
            options = self.back.captured.section(SocketOptions).options.get(link, [])
            self._pairs[link] = replace_socket(self._relays[link], link, data, options, names)
        for process, file in ((one, file) for one in tree for file in one.files if file.link in self._pairs):
            if (end := self._pairs[file.link].end_of(file)) is None:
                raise NotInPlace(self.home.pid, [WhyNotBack.SOCKETS_OVERFULL()])
            process.injected[file.fd] = end

    def replacement(self, process: ProcessReturn, file: OpenFile) -> int | None:
        assert self._recreated is not None
        if file.link in self._relays and file.link not in self._pairs:
            return self._relays[file.link].fd
        return self._pairs.get(file.link, self._recreated).end_of(file)

    def fill(self, restore: TreeRestore, groups: Collection[int]) -> None:
        for file in (one for one in self._passed if one.shared is None and one.fd not in restore.in_flight):
            if (fd := recreate(file, self.back, self._tree, self.home)) is None:
                raise NotInPlace(self.home.pid, [WhyNotBack.SOCKETS_UNREAD(count=1)])
            restore.in_flight[file.fd] = self._passed_fds[file.fd] = self._own(fd)

    def _own(self, fd: int) -> int:
        self._opened.callback(os.close, fd)
        return fd

    def requeue(self) -> None:
        for link, pair in self._pairs.items():
            copy_shutdown(self._relays[link], pair)
        # Last, because a relay cannot read a socket that has SO_PASSCRED or SO_PEEK_OFF.
        for link, options in self.back.captured.section(SocketOptions).options.items():
            if (relay := self._relays.get(link)) is not None and relay.fd >= 0 and link not in self._pairs:
                with socket_of(relay.fd) as sock:
                    set_options(sock, options, self._departed.get(relay.number))

    def let_go(self) -> None:
        """Only now do the processes have the open files that they share with those in flight."""
        assert self._recreated is not None
        with self._opened:
            try:
                shared = {one.fd: self._own(copy_descriptor(*one.shared)) for one in self._passed if one.shared}
                self._recreated.pass_descriptors(self._passed_fds | shared)
            except OSError as error:  # a process has been killed
                _log.error("relay.input_lost", extra={"pipe": "a unix socket", "why": error.strerror})
        self._join_connections()
        for end in itertools.chain(*self._originals):
            end.close()
        self.close()

    def close(self) -> None:
        self._opened.close()
        for made in (self._recreated, *self._pairs.values()):
            if made is not None:
                made.close()

    def _join_connections(self) -> None:
        for link, pair in self._pairs.items():
            self.home.linger(joining(self._relays[link], link, pair, self.home.user))
        for relay in (relay for relay in self._others if relay.is_waiting):
            self._call_listener(socket_of(relay.fd), relay.listener)

    def _call_listener(self, accepted: socket.socket, number: int) -> None:
        if (listener := self.home.relays.find(number)) is not None and listener.fd >= 0:
            self.home.linger(rejoining(accepted, socket_of(listener.fd), self.home.user))
        else:
            accepted.close()
