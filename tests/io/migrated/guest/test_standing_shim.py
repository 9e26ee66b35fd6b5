"""A real standing shim with its jail and MFS.  The test is its home, on the loopback address."""

import asyncio
import contextlib
import fcntl
import itertools
import json
import os
import secrets
import signal
import sys
import tempfile
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest

from migrated.catch.description import ProgramStart
from migrated.core.compatibility import PROTOCOL
from migrated.core.reasons.placing import NotPlaced
from migrated.daemon.guest_uids import PRIVATE_UIDS
from migrated.linux.clock import uptimes_ns
from migrated.linux.credentials import Credentials
from migrated.mfs.modes import ServerConfig, ServerMode
from migrated.mfs.server.export import Export
from migrated.registry import table  # noqa: F401 - defines the messages of all kinds
from migrated.relay.messages import ConfirmInput, Data, InputConfirmed
from migrated.relay.termios import read_state
from migrated.resources.cputime.messages import TotalTime, UsedTime
from migrated.resources.identity.identities import describe_home
from migrated.resources.tty.messages import RelayedTerminal
from migrated.wire.job_link import JobLink, JobLinks
from migrated.wire.link import Link, LinkLost, connect
from migrated.wire.link_messages import Goodbye
from migrated.wire.messages import (
    AtBarrier,
    BodyEnded,
    Capture,
    Captured,
    Failed,
    Go,
    Hello,
    LeaseGranted,
    LeaseRequest,
    Message,
    Prepare,
    Refuse,
    Resume,
    Resumed,
    Signal,
)
from migrated.wire.placed_records import GATE, STANDING, listed_jobs
from migrated.wire.placement_messages import BuildJail, JailBuilt, StartJob, enclose
from migrated.wire.recall_messages import RecallDeclined, RecallWanted
from migrated.wire.relay_spec import RelaySpec
from migrated.wire.standing_offer import StandingSpec
from migrated.wire.tls_streams import dial
from omprotocol.certificates import Identity
from tests.support.mfs_processes import fork_server
from tests.support.standing_lab import CHILDREN, LIMIT_S, OWNER, descriptor, own_limits, version_of

pytestmark = [pytest.mark.root, pytest.mark.fuse]
IDENTITY = Identity.create(bytes(32), 1)
ADDRESS, LEASE_S = "127.0.0.1", 1.0
INPUT, OUTPUT = 0, 1
PIPES = [RelaySpec(INPUT, "", "pipe", True, False), RelaySpec(OUTPUT, "", "pipe", False, True)]


class Job:
    """Home's end of one job.  `output` collects what it writes."""

    def __init__(self, link: JobLink) -> None:
        self.link, self.output = link, b""

    async def expect[MessageT: Message](self, kind: type[MessageT]) -> MessageT:
        async with asyncio.timeout(LIMIT_S):
            while True:
                if isinstance(message := await self.link.receive(), Data):
                    self.output += message.data
                elif isinstance(message, ConfirmInput):
                    self.link.post(InputConfirmed(message.number, []))
                if isinstance(message, kind):
                    return message
                assert not isinstance(message, Failed | BodyEnded | RecallWanted), message

    async def go(self) -> Job:
        await self.expect(AtBarrier)
        self.link.post(Go(1, LEASE_S, LIMIT_S))
        return self


class Home:
    """Starts jobs, and grants leases while `grants` is set.  `directory` belongs to the jobs' user."""

    def __init__(self, link: Link, records: Path, directory: Path, gate: int) -> None:
        self.link, self.records, self.directory, self.gate = link, records, directory, gate
        self.grants = True
        self._links, self._numbers = JobLinks(link), itertools.count()

    async def serve(self) -> None:
        with contextlib.suppress(LinkLost):
            while True:
                request = await self.link.receive(self._links.deliver)
                assert isinstance(request, LeaseRequest)
                if self.grants:
                    self.link.post(LeaseGranted(request.number))

    def start(self, *command: str, prepare: Prepare | None = None, order: Any = (), **changes: Any) -> Job:
        """Start `command`, by default with a pipe for its input and one for its output."""
        number = next(self._numbers)
        fields = {
            "pid": 5003 + number,
            "ppid": 5002,
            "pgid": 5001,
            "sid": 5000,
            "start_ticks": 0,
            "owner": OWNER,
            "path": command[0].encode(),
            "arguments": [word.encode() for word in command],
            "environment": [b"PATH=/usr/bin:/bin"],
            "directory": bytes(self.directory),
            "program": version_of(command[0]),
            "descriptors": [descriptor(0, "pipe", os.O_RDONLY), descriptor(1, "pipe"), descriptor(2, "pipe")],
            "duplicates": {2: 1},
            "rlimits": own_limits(),
        }
        program, body = ProgramStart(**fields | changes), enclose(prepare or Prepare({}, PIPES))
        more = {"relayed": {0: INPUT, 1: OUTPUT}, **dict(order)}
        self.link.post(StartJob(number, program, (CHILDREN.start, CHILDREN.stop), body, **more))
        return Job(self._links.open(number))

    async def shell(self, script: str) -> Job:
        return await self.start("/bin/sh", "-c", script).go()


@pytest.fixture
async def home(tmp_path: Path) -> AsyncIterator[Home]:
    hello = Hello(secrets.token_hex(8), "token", PROTOCOL)
    spec = StandingSpec(
        **msgspec.structs.asdict(hello),
        owner=OWNER,
        private_uid=secrets.choice(PRIVATE_UIDS),
        silence_s=LIMIT_S,
        home=1,
        home_address=ADDRESS,
        home_port=0,
        node=1,
        address=ADDRESS,
        ports=(21000, 21999),
        run_dir=str(tmp_path),
        state_dir=str(tmp_path),
        identity=IDENTITY,
    )
    program = "from migrated.guest.standing.main import main; raise SystemExit(main())"
    shim = await asyncio.create_subprocess_exec(sys.executable, "-c", program, stdin=-1, stdout=-1)
    assert shim.stdin is not None
    assert shim.stdout is not None
    shim.stdin.write(msgspec.json.encode(spec))
    shim.stdin.close()
    ports, records = json.loads(await shim.stdout.readline()), tmp_path / STANDING / hello.migration_id
    with dial(ADDRESS, ports["files"], IDENTITY, 1, hello) as stream:
        server = fork_server(
            stream,
            Export(credentials=Credentials(OWNER.uid, OWNER.gid, OWNER.groups)),
            ServerConfig(ServerMode.BODY),
            reconnect=partial(dial, ADDRESS, ports["files"], IDENTITY, 1, hello),
        )
    link = await connect(ADDRESS, ports["control"], IDENTITY, 1, hello, None)
    with tempfile.TemporaryDirectory() as directory, open(records / GATE, "wb") as gate:
        os.chown(directory, OWNER.uid, OWNER.gid)
        fcntl.flock(gate, fcntl.LOCK_EX)
        try:
            (shared := Prepare({}, [])).add(describe_home(tmp_path))
            link.post(BuildJail("homenode", "", uptimes_ns(), LEASE_S, LIMIT_S, enclose(shared)))
            assert await link.receive() == JailBuilt()
            serving = asyncio.create_task((one := Home(link, records, Path(directory), gate.fileno())).serve())
            yield one
            serving.cancel()
        finally:
            link.post(Goodbye())  # or the shim would wait for a new connection
            await link.finish(LIMIT_S)
            assert await shim.wait() == 0
            os.kill(server, signal.SIGKILL)
            os.waitpid(server, 0)


async def test_jobs_run_side_by_side_and_only_after_go(home: Home) -> None:
    refused = home.start("/bin/sh", "-c", "echo > refused")
    await refused.expect(AtBarrier)
    reading, quick = await home.shell("read word; echo $$ $word; exit 3"), await home.shell("hostname > made")
    assert (ended := await quick.expect(BodyEnded)).status == 0
    assert ended.section(TotalTime) != TotalTime()
    assert (home.directory / "made").read_text() == "homenode\n"
    refused.link.post(Refuse())
    reading.link.post(Data(INPUT, b"hello\n"))
    assert (await reading.expect(BodyEnded)).status == 3
    assert reading.output.endswith(b"5004 hello\n")
    with pytest.raises(LinkLost):
        await reading.expect(Go)
    assert (listed_jobs(home.records), os.listdir(home.directory)) == ([], ["made"])


async def test_files_have_the_numbers_that_they_have_at_home(home: Home) -> None:
    job, status = await home.shell("stat -c '%d %i' ."), home.directory.stat()
    await job.expect(BodyEnded)
    assert job.output[4:] == f"{status.st_dev} {status.st_ino}\n".encode()


async def test_a_job_that_cannot_start_is_reported_as_never_run(home: Home) -> None:
    assert "could not start it" in (await home.start("/bin/true", directory=b"/nowhere").expect(Failed)).why
    (garbage := home.directory / "garbage").write_text("no program")
    garbage.chmod(0o755)
    assert "format" in (await (await home.start(str(garbage)).go()).expect(Failed)).why
    fcntl.flock(home.gate, fcntl.LOCK_UN)
    (reason,) = (await home.start("/bin/true").expect(Failed)).reasons
    assert reason.code == NotPlaced.START_HOST_FULL(node=1).code


async def test_a_job_has_its_terminal_and_gets_signals(home: Home) -> None:
    master, slave = os.openpty()
    prepare = Prepare({}, [RelaySpec(0, "", "tty", True, True)])
    prepare.add(RelayedTerminal(read_state(slave)))
    ends = [descriptor(fd, "tty", os.O_RDWR, os.ttyname(slave)) for fd in range(3)]
    index, device = int(os.path.basename(os.ttyname(slave))), os.fstat(slave).st_rdev
    job = home.start(
        *("/bin/sh", "-c", "tty; exec sleep 100"),
        prepare=prepare,
        order={"relayed": {}, "tty_index": index},
        descriptors=ends,
        duplicates={1: 0, 2: 0},
        tty_device=device,
        foreground_pgid=5001,
    )
    os.close(master)
    os.close(slave)
    await (await job.go()).expect(Data)
    assert f"/dev/pts/{index}".encode() in job.output
    job.link.post(Signal(signal.SIGINT, b"", group=True))
    assert msgspec.structs.astuple(await job.expect(BodyEnded))[:2] == ("signal", signal.SIGINT)


async def test_any_socket_but_a_missing_name_service_causes_a_recall(home: Home) -> None:
    script = """use Socket; $| = 1; for (qw(/run/nscd/absent absent)) {
        socket(S, AF_UNIX, SOCK_STREAM, 0); connect(S, sockaddr_un($_)); print $! + 0, " " }"""
    job = await home.start("/usr/bin/perl", "-e", script).go()
    wanted = await job.expect(RecallWanted)
    assert (wanted.name, job.output[4:]) == ("reach the socket absent", b"2 ")
    job.link.post(Capture())
    assert (await job.expect(Captured)).section(UsedTime).used.keys() == {5003}
    job.link.post(Resume())
    await job.expect(Resumed)
    job.link.post(RecallDeclined(wanted, 1))
    assert (await job.expect(BodyEnded)).status == 0
    assert job.output.endswith(b"1 ")


async def test_opening_a_fifo_causes_a_recall(home: Home) -> None:
    os.mkfifo(fifo := home.directory / "fifo")
    fifo.chmod(0o666)
    accesses = (os.O_RDONLY, os.O_WRONLY, os.O_RDWR, os.O_WRONLY | os.O_CREAT)
    opens = [f"sysopen(F, 'fifo', {access | more})" for access in accesses for more in (0, os.O_NONBLOCK)]
    # Each job would end at once.  The two blocking opens would meet each other on the host.
    for job in [await home.start("/usr/bin/perl", "-e", one).go() for one in opens]:
        assert (await job.expect(RecallWanted)).name == "open a FIFO"


async def test_signals_do_not_interrupt_an_intercepted_open(home: Home) -> None:
    script = """$SIG{ALRM} = sub {}; my $often = pack("q4", 0, 200, 0, 200); syscall(38, 0, $often, 0);
        for (1 .. 100) { open(F, $_, "/dev/null") or die $! for ">", "+<" } alarm 0"""
    job = await home.start("/usr/bin/perl", "-e", script).go()
    assert (await job.expect(BodyEnded)).status == 0, job.output


async def test_without_a_lease_jobs_are_frozen_and_none_starts(home: Home) -> None:
    job = await home.shell("echo; read word")
    await job.expect(Data)
    home.grants = False
    await asyncio.sleep(2 * LEASE_S)
    job.link.post(Data(INPUT, b"go\n"))
    late = await home.shell("echo > ran")
    ending = asyncio.create_task(job.expect(BodyEnded))
    assert not (await asyncio.wait([ending], timeout=LEASE_S / 5))[0]
    assert os.listdir(home.directory) == []
    home.grants = True
    assert (await ending).status == (await late.expect(BodyEnded)).status == 0
    assert os.listdir(home.directory) == ["ran"]
