"""A real placer and real standing shims on the loopback address, without a cluster.

The test is the catcher and the host's daemon.  Home has no daemon, so the placer does without one.
"""

import asyncio
import contextlib
import fcntl
import json
import os
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import Any

import msgspec

from migrated.catch.messages import Caught, FromPlacer, placer_socket
from migrated.catch.packets import PacketChannel
from migrated.core.recovery.terms import RecoveryTerms
from migrated.daemon.guest_uids import PRIVATE_UIDS
from migrated.linux import guest_cgroup
from migrated.probe.status import children_or_empty, state_of
from migrated.wire.placed_records import GATE, STANDING, placer_directory
from migrated.wire.request_socket import send_request
from migrated.wire.requests import Destination, MoveReport, NoResult, ShimStatus, ShutOutRequest
from migrated.wire.standing_offer import STANDING_VERB, StandingSpec
from migrated.wire.standing_requests import JobHomeRequest, JobStatusRequest, LinkRequest, PlacerRequest, PlacerSpec
from omdiscd.io.peer_server import PeerCaller, PeerRegistry, PeerServer
from omprotocol.certificates import Identity, server_context
from omprotocol.errors import MosixError
from tests.support.capabilities import require
from tests.support.catching import MarkedProgram
from tests.support.standing_lab import LIMIT_S, OWNER

HOME, HOST, ADDRESS = 1, 2, "127.0.0.1"
_KEY = bytes(32)


async def until(condition: Callable[[], object]) -> None:
    """Wait until `condition` holds."""
    async with asyncio.timeout(LIMIT_S):
        while not condition():
            await asyncio.sleep(0.01)


class RigJob:
    """A shell that has been passed to the placer.  It works in `directory`."""

    def __init__(self, rig: PlacerRig, process: subprocess.Popen[bytes], directory: Path) -> None:
        self._rig, self.process, self.pid, self.directory = rig, process, process.pid, directory

    @property
    def is_placed(self) -> bool:
        return any(self._rig.records.glob(f"jobs/{self.pid}.*"))

    @property
    def reports(self) -> list[FromPlacer]:
        """What the placer has told the catcher about it."""
        return [one for one in self._rig.reports if getattr(one, "pid", 0) == self.pid]

    def send(self, data: bytes) -> None:
        assert self.process.stdin is not None
        self.process.stdin.write(data)

    async def line(self) -> bytes:
        assert self.process.stdout is not None
        return await asyncio.wait_for(asyncio.to_thread(self.process.stdout.readline), LIMIT_S)

    async def until_file(self, name: str) -> None:
        await until((self.directory / name).exists)

    async def status(self) -> ShimStatus:
        return await self._rig.ask(JobStatusRequest(self.pid), ShimStatus)

    async def bring_home(self) -> MoveReport:
        return await self._rig.ask(JobHomeRequest(self.pid), MoveReport)

    async def finish(self, data: bytes = b"") -> tuple[int | None, bytes]:
        """End its input.  Returns its status, and the rest of its output."""
        output, _ = await asyncio.to_thread(self.process.communicate, data, LIMIT_S)
        return self.process.returncode, output


class PlacerRig:
    """Make it with `placer_rig`.  `standing` is the newest standing shim, and `gate` its open gate."""

    def __init__(self, top: Path, cleanup: contextlib.AsyncExitStack) -> None:
        self._top, self._cleanup = top, cleanup
        self.run_dir, self.state_dir, self.host_dir = top / "run", top / "state", top / "host"
        for directory in (self.run_dir, self.state_dir, self.host_dir):
            directory.mkdir()
        self.records = placer_directory(self.run_dir, OWNER)
        self.reports: list[FromPlacer] = []
        require("dash")
        self._shell = Path(shutil.copy("/bin/dash", top / "sh"))
        self._shims: dict[str, Process] = {}
        self._is_ending = False

    async def start(self, *, for_compilers: bool = False, prelude: str = "", **terms: Any) -> None:
        """Start the ports of both nodes, and the placer with these fields of its spec.  It first runs `prelude`."""
        self._port = await self._listen(HOST, {STANDING_VERB: self._start_standing, "guest-fate": self._fate})
        self._home_port = await self._listen(HOME, {"guest-wanted": self._wanted})
        spec = PlacerSpec(
            owner=OWNER,
            node=HOME,
            run_dir=str(self.run_dir),
            state_dir=str(self.state_dir),
            identity=Identity.create(_KEY, HOME),
            carry_cpu_time=False,  # a credit would stop the test's own process
            **{"recovery": RecoveryTerms(), **terms},
        )
        self.placer, _ = await _start_shim("migrated.placer.main", spec, prelude)
        self._cleanup.push_async_callback(self._end)
        (catcher := socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)).connect(
            str(placer_socket(self.run_dir, OWNER))
        )
        self._catcher = PacketChannel(catcher, msgspec.msgpack.Decoder(FromPlacer), self.reports.append, lambda: None)
        self._cleanup.callback(self._catcher.close)
        await self.link(for_compilers=for_compilers)

    async def link(self, *, for_compilers: bool) -> None:
        """Have the placer ask the host for such a jail."""
        await self.ask(LinkRequest(OWNER, Destination(HOST, ADDRESS, self._port.port), for_compilers), NoResult)

    def end_catcher(self) -> None:
        """Close the catcher's connection, as the end of home's daemon does."""
        self._catcher.close()

    async def _listen(self, node: int, handlers: dict[str, Any]) -> PeerServer:
        verbs, ready = PeerRegistry(), asyncio.Event()
        for verb, handler in handlers.items():
            verbs.add(verb, handler)
        port = PeerServer(ADDRESS, 0, server_context(Identity.create(_KEY, node)), verbs)
        self._cleanup.callback(asyncio.create_task(port.run(ready)).cancel)
        await ready.wait()
        return port

    async def ask[Result](self, request: PlacerRequest, result: type[Result]) -> Result:
        """Raises the placer's MosixError."""
        answer = await asyncio.wait_for(send_request(self.records, request, result), LIMIT_S)
        assert answer is not None
        if answer.result is None:
            raise MosixError.from_wire(answer.error)
        return answer.result

    async def place(self, script: str, before: str = ":", redirect: str = "", *, is_learned: bool = False) -> RigJob:
        """Have a shell with `script` placed.  `before` runs at home, and `redirect` applies to the exec."""
        directory, marked = Path(tempfile.mkdtemp(dir=self._top)), MarkedProgram(self._shell)
        os.chown(directory, OWNER.uid, OWNER.gid)
        process = subprocess.Popen(  # asyncio would wait for it in a thread, and take the stops of the catch
            ["/bin/sh", "-c", f'{before}; exec "$0" -c "$1" {redirect}', self._shell, script],
            bufsize=0,
            stdin=PIPE,
            stdout=PIPE,
            stderr=DEVNULL,
            cwd=directory,
            env={"PATH": "/usr/bin:/bin"},
            user=OWNER.uid,
            group=OWNER.gid,
            extra_groups=OWNER.groups,
            start_new_session=True,
        )
        self._cleanup.enter_context(process)
        self._cleanup.callback(_kill_group, process)
        pid, deadline_ns = await marked.catch(LIMIT_S)
        assert self._catcher.send(Caught(pid, HOST, deadline_ns, is_ordered=not is_learned, has_same_processor=True))
        return RigJob(self, process, directory)

    @contextlib.contextmanager
    def silent_host(self) -> Iterator[None]:
        """The standing shim answers nothing in this context."""
        self.standing.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.standing.send_signal(signal.SIGCONT)

    async def lose_host(self) -> None:
        """Kill the standing shim, and with it the jail.  The host's port then says that it has ended.

        Its FUSE proxy goes first, since a host that crashes does not close the files of its jobs.
        """
        self.standing.send_signal(signal.SIGSTOP)
        children = children_or_empty(self.standing.pid)
        (proxy,) = (pid for pid in children if Path(f"/proc/{pid}/comm").read_text() == "om-files\n")
        await until(lambda: state_of(self.standing.pid) == "T")
        os.kill(proxy, signal.SIGKILL)
        await until(lambda: state_of(proxy) == "Z")
        await _kill(self.standing)

    async def _start_standing(self, _: PeerCaller, offer: dict[str, Any]) -> dict[str, Any]:
        spec = StandingSpec(
            **{name: offer[name] for name in ("migration_id", "token", "protocol", "silence_s")},
            owner=OWNER,
            private_uid=secrets.choice(PRIVATE_UIDS),
            home=HOME,
            home_address=ADDRESS,
            home_port=self._home_port.port,
            node=HOST,
            address=ADDRESS,
            ports=(21000, 21999),
            run_dir=str(self.host_dir),
            state_dir=str(self.host_dir),
            identity=Identity.create(_KEY, HOST),
        )
        self.standing, ports = await _start_shim("migrated.guest.standing.main", spec)
        self._shims[spec.migration_id] = self.standing
        self.gate = self._cleanup.enter_context((self.host_dir / STANDING / spec.migration_id / GATE).open("wb"))
        fcntl.flock(self.gate, fcntl.LOCK_EX)
        return dict(json.loads(ports), time_s=time.time())

    async def _fate(self, _: PeerCaller, args: dict[str, Any]) -> dict[str, Any]:
        return {"fate": "running" if self._shims[args["migration_id"]].returncode is None else "ran"}

    async def _wanted(self, _: PeerCaller, args: dict[str, Any]) -> dict[str, Any]:
        """A shim asks this if home has closed its link while it was silent."""
        return {"wanted": not self._is_ending}

    async def _end(self) -> None:
        self._is_ending = True
        with contextlib.suppress(MosixError, AssertionError):  # the test has killed the placer
            await self.ask(ShutOutRequest(frozenset(), frozenset({HOST})), NoResult)
        for migration_id, shim in self._shims.items():
            await asyncio.wait_for(shim.wait(), LIMIT_S)
            assert await asyncio.to_thread(guest_cgroup.end, migration_id, LIMIT_S)  # those of a killed shim
        await _kill(self.placer)


@contextlib.asynccontextmanager
async def placer_rig(**terms: Any) -> AsyncIterator[PlacerRig]:
    """A placer that is linked to its host.  `terms`: fields of its PlacerSpec, and the arguments of `start`."""
    async with contextlib.AsyncExitStack() as cleanup:
        (top := Path(cleanup.enter_context(tempfile.TemporaryDirectory()))).chmod(0o755)
        rig = PlacerRig(top, cleanup)
        await rig.start(**terms)
        yield rig


async def _start_shim(module: str, spec: msgspec.Struct, prelude: str = "") -> tuple[Process, bytes]:
    """Returns the shim and its first line."""
    program = f"{prelude}\nfrom {module} import main; raise SystemExit(main())"
    shim = await asyncio.create_subprocess_exec(sys.executable, "-c", program, stdin=PIPE, stdout=PIPE)
    assert shim.stdin is not None
    assert shim.stdout is not None
    shim.stdin.write(msgspec.json.encode(spec))
    shim.stdin.close()
    return shim, await asyncio.wait_for(shim.stdout.readline(), LIMIT_S)


def _kill_group(job: subprocess.Popen[bytes]) -> None:
    """Its proxy child goes too, since the rig kills the placer and has no daemon."""
    if job.returncode is None:
        os.killpg(job.pid, signal.SIGKILL)


async def _kill(process: Process) -> None:
    with contextlib.suppress(ProcessLookupError):
        process.kill()
    await until(lambda: process.returncode is not None)
