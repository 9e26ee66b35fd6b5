"""Pipes and FIFOs in a restore in place: reuses the deputy's or creates new ones, and requeues unread input."""

from __future__ import annotations

import os
from collections.abc import Collection, Sequence

from migrated.inplace.restore_tree import TreeRestore
from migrated.probe.tree import PIPES, internal_pipes
from migrated.ptrace.process_state import OpenFile
from migrated.resources.interface.check import Tables
from migrated.resources.interface.home import Home
from migrated.resources.interface.return_side import ProcessReturn, Return, ReturnSide
from migrated.resources.pipes.fifo_return import FifoEnds
from migrated.resources.pipes.fifo_substitutes import FifoSubstitutes
from migrated.resources.pipes.internal import End, RecreatedPipes, discard_contents, kept_pipes, resize_at
from migrated.resources.pipes.messages import InternalPipes
from migrated.resources.pipes.unread_input import Feed


class ReturningPipes(ReturnSide):
    """The pipes of one restore in place.

    Once the process is home, the caller must run the `feeds`, which supply the pipes that had unread input.
    """

    def __init__(self, home: Home, back: Return, substitutes: FifoSubstitutes) -> None:
        super().__init__(home, back)
        self._internal = back.captured.section(InternalPipes)
        self._substitutes = substitutes
        self._kept: set[str] = set()
        self._recreated: RecreatedPipes | None = None
        self._fifos: FifoEnds | None = None
        self.feeds: list[Feed] = []

    def match(self, tree: Sequence[ProcessReturn]) -> None:
        self._prepare({process.state.pid: process.present for process in tree})
        for process in tree:
            self._match_kept(process)

    def _prepare(self, present: Tables) -> None:
        captured, states = self.back.captured, self.back.states
        self._recreated = RecreatedPipes(self._internal.own_pipes, self.home.user)
        files = (file for state in states for file in state.files)
        self._fifos = FifoEnds(self.home, captured, files, self._substitutes)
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
        assert self._fifos is not None
        sizes = {pipe.link: pipe.size_bytes for pipe in self._internal.own_pipes}
        for file in process.state.files:
            if file.link in self._kept and file.link not in process.kept:
                process.kept[file.link] = file.fd
                if file.link.startswith("pipe:"):
                    discard_contents(process.state.pid, file.fd)
                if file.link in sizes:
                    resize_at(process.state.pid, file.fd, sizes[file.link])
        for file in process.files:  # the deputy has this FIFO, but for another kind of access
            is_other_end = file.link in process.kept and self._fifos.is_other_end(file)
            if is_other_end and (end := self._fifos.end_of(file)) is not None:
                process.injected[file.fd] = end

    def replacement(self, process: ProcessReturn, file: OpenFile) -> int | None:
        assert self._recreated is not None
        assert self._fifos is not None
        end = self._recreated.end_of(file)
        return self._fifos.end_of(file) if end is None and file.kind == "pipe" else end

    def fill(self, restore: TreeRestore, groups: Collection[int]) -> None:
        """Unread input goes into a new pipe, which the shim feeds from the old one."""
        for relay in self.home.relays.relays:
            unread = self.back.captured.unread.get(relay.number, b"") + relay.front
            if unread and relay.descriptor.kind in PIPES:
                self.back.needs_shim = True
                self.feeds.append(feed := Feed(relay, unread))
                try:
                    restore.put(feed.reader, relay.numbers)
                finally:
                    os.close(feed.reader)

    def close(self) -> None:
        while self.feeds and not self.back.is_home:
            self.feeds.pop().close()
        for made in (self._recreated, self._fifos):
            if made is not None:
                made.close()
