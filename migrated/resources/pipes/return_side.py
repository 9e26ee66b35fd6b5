"""Pipes in a restore in place: reuses the deputy's or creates new ones, and requeues unread input."""

import os
from collections.abc import Collection, Sequence

from migrated.inplace.restore_tree import TreeRestore
from migrated.probe.tree import internal_pipes
from migrated.ptrace.process_state import OpenFile
from migrated.relay.home_end import HomeRelay
from migrated.resources.interface.check import Tables
from migrated.resources.interface.home import Home
from migrated.resources.interface.return_side import ProcessReturn, Return, ReturnSide
from migrated.resources.pipes.internal import End, RecreatedPipes, discard_contents, kept_pipes, resize_at
from migrated.resources.pipes.messages import InternalPipes
from migrated.resources.pipes.unread_input import Feed


class ReturningPipes(ReturnSide):
    """The pipes of one restore in place.

    Once the process is home, the caller must run the `feeds`, which supply the pipes that had unread input.
    Unread input of a pipe that others may read is put back, unless a waiting writer would overtake it.
    """

    def __init__(self, home: Home, back: Return) -> None:
        super().__init__(home, back)
        self._internal = back.captured.section(InternalPipes)
        self._kept: set[str] = set()
        self._recreated: RecreatedPipes | None = None
        self.feeds: list[Feed] = []
        self._fed: list[tuple[HomeRelay, bytes]] = []
        self._put_back: list[tuple[HomeRelay, bytes]] = []
        self._ends: dict[str, int] = {}
        """By link: the new pipe of each feed whose old one is shared."""
        for relay in home.relays.of("pipe"):
            if unread := back.captured.unread.get(relay.number, b"") + relay.front:
                (self._fed if self._needs_feed(relay) else self._put_back).append((relay, unread))

    def _needs_feed(self, relay: HomeRelay) -> bool:
        link = self.back.captured.links.get(relay.number)
        is_open = any(file.link == link for state in self.back.states for file in state.files)
        return _is_exclusive(relay) or (is_open and relay.may_have_waiting_writer)

    def match(self, tree: Sequence[ProcessReturn]) -> None:
        self._prepare({process.state.pid: process.present for process in tree})
        for process in tree:
            self._match_kept(process)
        for relay, unread in self._fed:
            if not _is_exclusive(relay):
                self._ends[self.back.captured.links[relay.number]] = self._feed(relay, unread)
        for process, file in ((one, file) for one in tree for file in one.files):
            if (end := self._ends.get(file.link)) is not None:
                process.injected[file.fd] = end

    def _prepare(self, present: Tables) -> None:
        captured, states = self.back.captured, self.back.states
        self._recreated = RecreatedPipes(self._internal.own_pipes, self.home.user)
        internal = self.home.tree.internal_pipes & internal_pipes(
            [entry for table in present.values() for entry in table]
        )
        ends: dict[int, dict[int, End]] = {
            pid: {entry.fd: (entry.key, entry.access) for entry in table if entry.key in internal}
            for pid, table in present.items()
        }
        others = {*captured.links.values(), *self._internal.filled_pipes}
        self._kept = kept_pipes(ends, {state.pid: state.files for state in states}, others)

    def _match_kept(self, process: ProcessReturn) -> None:
        sizes = {pipe.link: pipe.size_bytes for pipe in self._internal.own_pipes}
        for file in process.state.files:
            if file.link in self._kept and file.link not in process.kept:
                process.kept[file.link] = file.fd
                discard_contents(process.state.pid, file.fd)
                if file.link in sizes:
                    resize_at(process.state.pid, file.fd, sizes[file.link])

    def replacement(self, process: ProcessReturn, file: OpenFile) -> int | None:
        assert self._recreated is not None
        return self._ends.get(file.link) or self._recreated.end_of(file)

    def fill(self, restore: TreeRestore, groups: Collection[int]) -> None:
        """Unread input goes into a new pipe, which the shim feeds from the old one."""
        for relay, unread in self._fed:
            if _is_exclusive(relay):
                reader = self._feed(relay, unread)
                try:
                    restore.put(reader, relay.numbers)
                finally:
                    os.close(reader)

    def _feed(self, relay: HomeRelay, unread: bytes) -> int:
        """Returns the read end of the new pipe, which the caller owns."""
        self.back.needs_shim = True
        self.feeds.append(feed := Feed(relay, unread))
        return feed.reader

    def let_go(self) -> None:
        """Only now is it certain that the body will not read its copy of the data."""
        for relay, unread in self._put_back:
            relay.take_back(unread)
        self._close_ends()

    def close(self) -> None:
        while self.feeds and not self.back.is_home:
            self.feeds.pop().close()
        self._close_ends()

    def _close_ends(self) -> None:
        while self._ends:
            os.close(self._ends.popitem()[1])
        if self._recreated is not None:
            self._recreated.close()


def _is_exclusive(relay: HomeRelay) -> bool:
    """Whether the tree had it when it left, and no other process reads it."""
    return bool(relay.numbers) and not relay.has_other_readers
