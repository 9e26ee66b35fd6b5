"""Home's side of a FIFO jobserver: takes a token when a placed job waits for one, and puts back what comes back.

Tokens that are still out when the job ends on its host are put back too, since one may have been on its way.
"""

import asyncio
import contextlib
import logging
import os
import re
import stat
from collections.abc import Iterator, Sequence
from typing import Final

from migrated.linux.credentials import acting_as
from migrated.relay.reopen import reopen_nonblocking
from migrated.resources.interface.home import Home, Session
from migrated.resources.interface.home_side import Move
from migrated.resources.interface.placed_home import JobStart, PlacerSide
from migrated.resources.interface.return_side import ProcessReturn, Return, ReturnSide
from migrated.resources.pipes.messages import JobserverFifo, JobserverOpened, JobserverPipe, Tokens, TokenWanted
from migrated.wire.messages import Message, Prepare
from omprotocol.known_programs import JOBSERVER_VARIABLES

_log = logging.getLogger(__name__)
_FIFO: Final = re.compile(rb"--jobserver-auth=fifo:(/\S+)")


class PlacerJobserver(PlacerSide):
    handles = (JobserverOpened, TokenWanted, Tokens)

    def __init__(self, home: Home, placement: JobStart) -> None:
        super().__init__(home, placement)
        self._path = _jobserver_in(placement.order.program.environment)
        self._fifo = -1
        self._wanted_by: Session | None = None
        self._is_paused = False
        self._token, self._tokens_out = b"", 0

    @contextlib.contextmanager
    def holding(self) -> Iterator[None]:
        try:
            yield
        finally:
            if self._fifo >= 0:
                asyncio.get_running_loop().remove_reader(self._fifo)
                self._put_back(self._token * self._tokens_out)
                os.close(self._fifo)
                self._fifo, self._path = -1, b""

    def describe(self, prepare: Prepare, move: Move) -> None:
        if self._path:
            prepare.add(JobserverFifo(self._path))

    def handle(self, message: Message, session: Session) -> None:
        match message:
            case JobserverOpened(inode=inode) if self._fifo < 0 and self._path:
                self._open(inode)
            case TokenWanted():
                self._wanted_by = session
                self._watch()
            case Tokens(tokens=tokens) if self._fifo >= 0:
                self._put_back(tokens)

    def can_take_back(self, message: Message) -> bool:
        is_return = isinstance(message, Tokens) and len(message.tokens) <= self._tokens_out
        return is_return or isinstance(message, JobserverOpened | TokenWanted)

    def can_supply_again(self, message: Message) -> bool:
        return isinstance(message, Tokens)

    def _open(self, inode: int) -> None:
        try:
            with acting_as(self.home.user):
                found = os.open(self._path, os.O_PATH | os.O_CLOEXEC)
                try:
                    status = os.fstat(found)
                    if stat.S_ISFIFO(status.st_mode) and status.st_ino == inode:
                        self._fifo = os.open(f"/proc/self/fd/{found}", os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
                finally:
                    os.close(found)
        except OSError as error:  # make has ended and removed it, so no token would come at home either
            _log.info("placer.no_jobserver", extra={"pid": self.home.pid, "why": error.strerror})

    def _watch(self) -> None:
        if self._fifo < 0:
            return
        if self._wanted_by is None or self._is_paused:
            asyncio.get_running_loop().remove_reader(self._fifo)
        else:
            asyncio.get_running_loop().add_reader(self._fifo, self._take_token)

    def _take_token(self) -> None:
        assert self._wanted_by is not None
        with contextlib.suppress(BlockingIOError):  # another client was faster
            self._token = os.read(self._fifo, 1)
            self._tokens_out += 1
            self._wanted_by.link.post(Tokens(self._token))
            self._wanted_by = None
            self._watch()

    def _put_back(self, tokens: bytes) -> None:
        self._tokens_out -= len(tokens)
        with contextlib.suppress(BlockingIOError):  # a full FIFO holds more tokens than any build needs
            os.write(self._fifo, tokens)

    async def before_freeze(self, source: Session | None, *, is_dumped: bool) -> None:
        self._is_paused = True
        self._watch()

    def resume(self) -> None:
        self._is_paused = False
        self._watch()

    @contextlib.contextmanager
    def returning(self, back: Return) -> Iterator[ReturnSide]:
        with contextlib.closing(_ReturningJobserver(self.home, back, self._fifo)) as side:
            yield side
        if back.is_home:
            self._tokens_out = 0  # the process releases them itself


class _ReturningJobserver(ReturnSide):
    """Gives the process the FIFO `fifo` in place of the host's pipe."""

    def __init__(self, home: Home, back: Return, fifo: int) -> None:
        super().__init__(home, back)
        self._fifo = fifo
        self._opened: dict[tuple[int, int], int] = {}

    def match(self, tree: Sequence[ProcessReturn]) -> None:
        link = self.back.captured.section(JobserverPipe).jobserver_link
        for process in tree if self._fifo >= 0 else ():
            for file in (one for one in process.files if one.link == link):
                if (description := (process.state.pid, file.twin)) not in self._opened:
                    self._opened[description] = reopen_nonblocking(self._fifo, file.flags & os.O_ACCMODE)
                process.injected[file.fd] = self._opened[description]

    def let_go(self) -> None:
        self.close()

    def close(self) -> None:
        """Close the shim's descriptors."""
        while self._opened:
            os.close(self._opened.popitem()[1])


def _jobserver_in(environment: list[bytes]) -> bytes:
    """The path of the FIFO that these variables name; empty if none.  Of several, the last one counts."""
    paths = [path for one in environment if one.startswith(JOBSERVER_VARIABLES) for path in _FIFO.findall(one)]
    return os.path.normpath(paths[-1]) if paths else b""
