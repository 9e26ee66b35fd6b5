"""A real guest shim, with the test as its home: the body waits for the commit, and a dump leaves it running."""

import ast
import asyncio
import contextlib
import secrets
import shutil
import socket
import tempfile
from collections.abc import AsyncIterator, Iterator, Mapping
from pathlib import Path
from typing import Any

import msgspec
import pytest

from migrated.core.compatibility import PROTOCOL
from migrated.criu.page_server import start_page_server
from migrated.guest import restore
from migrated.guest.dump import PageRoute, SaveSink
from migrated.guest.restore import CriuBodyMaker
from migrated.guest.root import GuestRoot
from migrated.guest.shim import GuestShim
from migrated.guest.spec import jail_spec
from migrated.guest.state import GuestState
from migrated.jail.guest_records import GuestSpec
from migrated.linux.clock import uptimes_ns
from migrated.memory.receive import Memory
from migrated.probe.same_files import list_files
from migrated.relay.messages import ConfirmInput, Data, InputConfirmed
from migrated.wire.connection import connected_pair
from migrated.wire.link import Link
from migrated.wire.messages import (
    AtBarrier,
    BodyEnded,
    Dumped,
    Failed,
    Go,
    Hello,
    ImageFiles,
    Message,
    Prepare,
    Running,
)
from migrated.wire.relay_spec import RelaySpec
from omprotocol.certificates import Identity
from tests.support.guest_lab import LIMIT_S, Guest

pytestmark = [pytest.mark.root, pytest.mark.criu]
IDENTITY = Identity.create(bytes(32), 1)
INPUT, OUTPUT = 0, 1


class DirectorySink(SaveSink):
    """Writes a complete set of images, with the pages, into a new directory."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir()
        self.directory = directory

    @contextlib.asynccontextmanager
    async def taking_pages(self, images: Path, dumped: Dumped) -> AsyncIterator[PageRoute]:
        ours, theirs = socket.socketpair()
        with theirs:
            server = start_page_server(str(self.directory), theirs.fileno())
        try:
            yield PageRoute(ours)
            server.wait(LIMIT_S)
        finally:
            server.stop()

    async def write_images(self, images: Mapping[str, bytes]) -> None:
        for name, content in images.items():
            (self.directory / name).write_bytes(content)


class FullSink(DirectorySink):
    async def write_images(self, images: Mapping[str, bytes]) -> None:
        raise OSError("no space left")


class Home:
    """Home's end of the link to `shim`."""

    def __init__(self, link: Link, shim: GuestShim) -> None:
        self.link, self.shim = link, shim

    async def expect[MessageT: Message](self, kind: type[MessageT]) -> MessageT:
        async with asyncio.timeout(LIMIT_S):
            while not isinstance(message := await self.link.receive(), kind):
                assert not isinstance(message, Failed | BodyEnded), message
                if isinstance(message, ConfirmInput):
                    self.link.post(InputConfirmed(message.number, []))
        return message

    async def commit(self) -> None:
        await self.link.send(Go(epoch=1, lease_s=1000.0, grace_s=1000.0))
        await self.expect(Running)

    async def ask(self, expression: str) -> Any:
        await self.link.send(Data(INPUT, f"eval {expression}\n".encode()))
        packet = (await self.expect(Data)).data
        return ast.literal_eval(packet[4:].decode())  # after its length

    async def exit_status(self, status: int) -> int:
        await self.link.send(Data(INPUT, f"exit {status}\n".encode()))
        return (await self.expect(BodyEnded)).status


@pytest.fixture(autouse=True)
def own_files(monkeypatch: pytest.MonkeyPatch) -> None:
    """The jail has this machine's files, so the test needs no file server."""
    monkeypatch.setattr(restore, "jail_spec", lambda *given: msgspec.structs.replace(jail_spec(*given), root="bind"))


@pytest.fixture
def work() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(dir="/dev/shm") as directory:
        yield Path(directory)


@pytest.fixture
def program(tmp_path: Path, work: Path) -> Iterator[Guest]:
    """The test program, frozen, with its images in `work`."""
    with contextlib.closing(Guest(tmp_path)) as guest:
        guest.dump(work / "original")
        for name, image in list_files({guest.pid: guest.pid}).items():
            (work / "original" / name).write_bytes(image)
        yield guest


@contextlib.asynccontextmanager
async def at_barrier(program: Guest, images: Path, keys: Mapping[int, str]) -> AsyncIterator[Home]:
    """Have a guest shim restore `images`.  `keys`: CRIU's names of the two relays."""
    name, run_dir = secrets.token_hex(8), images.parent
    shutil.copytree(images, run_dir / name / "images")
    spec = GuestSpec(
        name, "", 1, 2, "", 1, (0, 0), 0, program.pid, "python", str(run_dir), "", IDENTITY, protocol=PROTOCOL
    )
    ours, theirs = (Link(end, Hello(name, "", PROTOCOL)) for end in await connected_pair(IDENTITY, 1))
    guest = GuestState(spec, theirs, run_dir / name, GuestRoot(None, None))
    ids = program.spec(run_dir, images)
    relays = [RelaySpec(number, key, "pipe", number == INPUT, number == OUTPUT) for number, key in keys.items()]
    relatives = {"pid": ids.pid, "ppid": ids.ppid, "pgid": ids.pgid, "sid": ids.sid}
    prepare = Prepare({**relatives, "clocks_ns": uptimes_ns(), "mfs_at_home": ""}, relays)
    with socket.socket() as pages:
        home = Home(ours, GuestShim(guest, CriuBodyMaker(guest, Memory()), pages))
        serving = asyncio.create_task(home.shim.run())
        try:
            await ours.send(prepare)
            await ours.send(ImageFiles({}))
            await home.expect(AtBarrier)
            yield home
        finally:
            theirs.close()
            ours.close()
            await serving


async def test_a_body_runs_only_after_the_commit(program: Guest, work: Path) -> None:
    beats = program.beat()
    async with at_barrier(program, work / "original", dict(enumerate(program.keys))) as home:
        await asyncio.sleep(0.1)  # a hundred beats of a running body
        assert program.beat() == beats
        await home.commit()
        assert await home.ask("time.sleep(0.1) or os.getpid()") == program.pid
        assert program.beat() > beats


async def test_a_dumped_guest_runs_on_and_its_dump_is_complete(program: Guest, work: Path) -> None:
    sink = DirectorySink(work / "saved")
    async with at_barrier(program, work / "original", dict(enumerate(program.keys))) as home:
        await home.commit()
        assert await home.ask("signals.append('before') or signals") == ["before"]
        dumped = await home.shim.departures.dump(sink, leave_running=True)
        assert await home.ask("signals.append('after') or (signals, sane())") == (["before", "after"], True)
        assert await home.exit_status(7) == 7
    async with at_barrier(program, sink.directory, dumped.keys) as home:
        await home.commit()
        assert await home.ask("(signals, sane())") == (["before"], True)
        assert await home.exit_status(8) == 8


async def test_a_guest_runs_on_when_the_sink_fails(program: Guest, work: Path) -> None:
    async with at_barrier(program, work / "original", dict(enumerate(program.keys))) as home:
        await home.commit()
        with pytest.raises(OSError, match="no space left"):
            await home.shim.departures.dump(FullSink(work / "saved"), leave_running=False)
        assert await home.ask("sane()")
        assert await home.exit_status(7) == 7
