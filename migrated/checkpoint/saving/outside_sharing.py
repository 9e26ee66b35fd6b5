"""Finds what a job at home shares with processes outside it: pipes, file offsets, deleted files and shared memory.

Runs as root, and only reads.
"""

import contextlib
import os
from collections.abc import Collection, Iterator

from migrated.checkpoint.file.surroundings import OutsideSharing
from migrated.core.deleted_suffix import DELETED
from migrated.core.errors import ProcessGone
from migrated.linux.poll import readable
from migrated.linux.process_title import NAMES
from migrated.linux.procfs import read_proc
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.fds import Descriptor, open_flags, read_descriptors
from migrated.probe.file_users import FileKey, all_pids, descends_from, mapped_files
from migrated.probe.other_holders import descriptors_elsewhere, identity
from migrated.probe.relatives import is_outside
from migrated.probe.sockets.unix_diag import unix_sockets
from migrated.probe.status import ProcessStatus, descendants, read_facts
from migrated.probe.tree import PIPES, internal_pipes
from migrated.ptrace.fd_state import is_same_open_file
from omprotocol.job_mark import CHECKPOINT_ID_VARIABLE
from omprotocol.printable_text import printable

_STREAMS = {0: "its standard input", 1: "its standard output", 2: "its standard error"}
_ERRORS = 2
_ID = f"{CHECKPOINT_ID_VARIABLE}=".encode()


def outside_sharing(
    root: int, ignored: Collection[int], known_logs: Collection[FileKey], tmpdir: str
) -> OutsideSharing:
    """Blocks.  Raises ProcessGone.

    `ignored`: the commands that save jobs, which inherit their streams.  `known_logs`: the `logs` of earlier results.
    `tmpdir`: the TMPDIR that only this job has, or "".
    """
    search = _Search(root, ignored, known_logs)
    marks = {os.fsencode(f"TMPDIR={tmpdir}")} if tmpdir else set()
    with contextlib.suppress(OSError):  # it has ended
        marks |= {entry for entry in read_proc(root, "environ").split(b"\0") if entry.startswith(_ID)}
    if marks:
        search.add_orphan(marks)
    return search.result


class _Search:
    def __init__(self, root: int, ignored: Collection[int], known_logs: Collection[FileKey]) -> None:
        self.result, self._known_logs = OutsideSharing(), known_logs
        self._root, self._ignored, self._pids = read_facts(root), ignored, [root, *descendants(root)]
        candidates = self._candidates()
        self._holders: dict[str, list[tuple[ProcessStatus, int]]] = {link: [] for link, _ in candidates}
        for link, (pid, fd) in descriptors_elsewhere(set(self._pids), set(self._holders)) if candidates else ():
            if other := self._outsider(pid):
                self._holders[link].append((other, fd))
        for (link, _), (pid, entry) in candidates.items():
            if entry.kind in ("file", "deleted"):
                self._judge_file(pid, entry)
            else:
                self._judge_stream(pid, entry, link)
        self._judge_memory()

    def add_orphan(self, marks: set[bytes]) -> None:
        """A process that the job has left in the background is no longer its descendant, but has its environment."""
        for pid in all_pids():
            with contextlib.suppress(OSError):  # it has ended
                is_users = os.stat(f"/proc/{pid}").st_uid == self._root.uid
                has_variable = is_users and not marks.isdisjoint(read_proc(pid, "environ").split(b"\0"))
                if has_variable and is_outside(pid, self._pids) and (other := self._outsider(pid)):
                    self.result.hazards.append(f"it has started the detached {_name(other)}")
                    return

    def _candidates(self) -> dict[tuple[str, int], tuple[int, Descriptor]]:
        """The first descriptor for each access mode and each link that an outside process would show in /proc."""
        held: list[tuple[int, Descriptor]] = []
        for pid in self._pids:
            with contextlib.suppress(ProcessGone):
                held += [(pid, entry) for entry in read_descriptors(pid)]
        inner, links = internal_pipes([entry for _, entry in held]), {entry.target for _, entry in held}
        found: dict[tuple[str, int], tuple[int, Descriptor]] = {}
        for pid, entry in held:
            if entry.kind in ("file", "deleted") or (entry.kind in PIPES and entry.key not in inner):
                found.setdefault((entry.target, entry.access), (pid, entry))
            elif entry.kind == "socket" and entry.fd in _STREAMS and pid == self._root.pid:  # the pipes of some shells
                own = unix_sockets().get(entry.inode)
                if own and (peer := f"socket:[{own.peer}]") not in links:
                    found.setdefault((peer, entry.access), (pid, entry))
        return found

    def _outsider(self, pid: int) -> ProcessStatus | None:
        with contextlib.suppress(ProcessGone):
            facts = read_facts(pid)
            if not (descends_from(pid, self._ignored) or (facts.uid == 0 and facts.comm in NAMES)):
                return facts
        return None

    def _judge_stream(self, pid: int, entry: Descriptor, link: str) -> None:
        kind = "socket" if entry.kind == "socket" else "pipe"
        what = f"{_STREAMS.get(entry.fd, f'its descriptor {entry.fd}')} is a {kind}"
        is_input = entry.access == os.O_RDONLY or entry.fd == 0
        peers = sorted(self._other_ends(entry, link), key=self._is_ancestor)
        if programs := [one for one in peers if is_input or not self._is_service(one)]:
            clauses = self.result.streams if entry.fd == _ERRORS else self.result.hazards
            clauses.append(f"{what} {'from' if is_input else 'to'} {_name(programs[0])}")
        elif (pid, entry.fd) == (self._root.pid, 1):
            if kind == "pipe" and _is_broken(pid, entry.fd):
                self.result.hazards.append(f"{what} to a process that has ended")
            else:
                self.result.streams.append(what)

    def _other_ends(self, entry: Descriptor, link: str) -> Iterator[ProcessStatus]:
        for other, fd in self._holders[link]:
            with contextlib.suppress(OSError):  # closed meanwhile
                if entry.kind == "socket" or open_flags(other.pid, fd) & os.O_ACCMODE != entry.access:
                    yield other

    def _judge_file(self, pid: int, entry: Descriptor) -> None:
        file, path = (entry.device, entry.inode), printable(entry.target.removesuffix(DELETED))
        holders = [(one, fd) for one, fd in self._holders[entry.target] if identity(f"/proc/{one.pid}/fd/{fd}") == file]
        sharers = [one for one, fd in holders if is_same_open_file((pid, entry.fd), (one.pid, fd))]
        # An ancestor waits for the job, but any other process uses the offset at the same time.
        rivals = [one for one in sharers if not self._is_ancestor(one) and not entry.flags & os.O_APPEND]
        if entry.kind == "deleted" and entry.access != os.O_RDONLY and holders:
            clauses = self.result.remarks if entry.fd == _ERRORS else self.result.hazards
            clauses.append(f"it shares the deleted file {path} with {_name(holders[0][0])}")
        elif rivals and entry.access != os.O_WRONLY:
            self.result.hazards.append(f"it shares its position in {path} with {_name(rivals[0])}")
        else:
            self.result.logs += [file] if rivals or file in self._known_logs else []
            if entry.fd != _ERRORS and (others := rivals or list(filter(self._is_ancestor, sharers))):
                self.result.remarks.append(f"it shares its position in {path} with {_name(others[0])}")

    def _judge_memory(self) -> None:
        files = mapped_files(self._pids)
        memory = {file for file, one in files.items() if one.name.endswith(DELETED) or one.name.startswith("/dev/shm/")}
        for pid in set(all_pids()) - set(self._pids) if memory else ():
            with contextlib.suppress(OSError):  # it maps a file of a file system that is gone
                for file, theirs in mapped_files([pid]).items():
                    is_shared = file in memory and (theirs.is_writable or files[file].is_writable)
                    if is_shared and (other := self._outsider(pid)):
                        self.result.hazards.append(f"it shares the memory {printable(theirs.name)} with {_name(other)}")
                        return

    def _is_ancestor(self, other: ProcessStatus) -> bool:
        return descends_from(self._root.pid, {other.pid})

    def _is_service(self, other: ProcessStatus) -> bool:
        """A service that has taken the user's ids is still closed to the user, so root owns its files in /proc."""
        with contextlib.suppress(OSError):  # it has ended
            is_users = self._root.uid != 0 and os.stat(f"/proc/{other.pid}/fd").st_uid == self._root.uid
            return other.sid != self._root.sid and not is_users
        return False


def _name(process: ProcessStatus) -> str:
    return f"process {process.pid} ({printable(process.comm)})"


def _is_broken(pid: int, fd: int) -> bool:
    end = copy_descriptor(pid, fd)
    try:
        return bool(readable([end], 0))  # for the writing end of a pipe, that is POLLERR
    finally:
        os.close(end)
