"""Controlling processes on another node: how users are identified there, and what is never allowed remotely."""

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, cast

import pytest

from migrated.core.same_people import SamePeople
from omdiscd.admin import process_verbs
from omdiscd.admin.interfaces import GuestHere, MoveTarget
from omdiscd.admin.processes import ProcessSettings
from omdiscd.cluster.node import ThisNode
from omdiscd.configuration.config import AccountsSection, Config, Steering
from omdiscd.control.registry import Caller, Registry
from omdiscd.io.peer_server import PeerCaller, PeerRegistry
from omdiscd.services.users_elsewhere import NOBODY, STEERING, UsersElsewhere
from omprotocol.errors import MosixError
from omprotocol.process_rows import command_line, user_name
from tests.support.fake_cluster import FakeMigration

ORDINARY = 1000
ROOT = Caller(0, 0, 1, is_admin=True)
GROUP = Caller(ORDINARY, 100, 1, is_admin=True)
OWNER = Caller(ORDINARY, 100, 1)
STRANGER = Caller(ORDINARY + 1, 100, 1)


class TwoNodes:
    """Node 1, where users ask, and node 2, whose processes are those of this machine."""

    def __init__(self, policy: Any = "users", same_people: SamePeople = True) -> None:
        self.config = Config(accounts=AccountsSection(same_people), steering=Steering(from_other_nodes=policy))
        self.here, self.there = Registry(), Registry()
        self._peers = PeerRegistry()
        self.number = self.own_node = 1
        UsersElsewhere(cast(ThisNode, self)).register(self.here, PeerRegistry())
        there = UsersElsewhere(cast(ThisNode, self))
        there.register(self.there, self._peers)
        self.migration = FakeMigration()
        self.sent: list[tuple[int, MoveTarget]] = []
        settings = ProcessSettings(self.migration, Path("/nonexistent"))
        process_verbs.ProcessVerbs(settings, lambda pid, to: self.sent.append((pid, to))).register(self.there)

    async def call_peer(
        self, node: int, verb: str, args: Mapping[str, Any], _timeout_s: float, _progress: Any
    ) -> dict[str, Any]:
        assert node == 2
        return await self._peers.handle(PeerCaller(1, "10.77.0.1"), verb, dict(args))

    async def ask(self, caller: Caller, verb: str, **args: Any) -> dict[str, Any]:
        return await self.here.handle(caller, "node.ask", {"node": 2, "verb": verb, "args": args})


class Sleeper:
    """A process of some user."""

    def __init__(self, uid: int) -> None:
        code = "print(flush=True); import sys; sys.stdin.read()"
        words = [sys.executable, "-c", code, "--password=secret"]
        self.process = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, user=uid, cwd="/")
        assert self.process.stdout is not None
        self.process.stdout.read(1)
        self.pid = self.process.pid
        self.start = int(Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()[19])

    def end(self) -> None:
        self.process.kill()
        self.process.wait()
        for stream in (self.process.stdin, self.process.stdout):
            assert stream is not None
            stream.close()


@pytest.fixture
def sleeper() -> Iterator[Sleeper]:
    made = Sleeper(ORDINARY)
    yield made
    made.end()


@pytest.fixture
def system() -> Iterator[Sleeper]:
    made = Sleeper(0)
    yield made
    made.end()


@pytest.fixture(autouse=True)
def accounts(monkeypatch: pytest.MonkeyPatch) -> None:
    """This machine need not have an ordinary account."""
    monkeypatch.setattr("omdiscd.services.users_elsewhere.account_name", lambda uid: f"user{uid}")


pytestmark = pytest.mark.root


@pytest.mark.parametrize("same_people", [AccountsSection().same_people, ("user1001",)])
async def test_an_undeclared_account_is_a_stranger_whatever_its_groups(
    sleeper: Sleeper, same_people: SamePeople
) -> None:
    nodes, who = TwoNodes(same_people=same_people), {"pid": sleeper.pid, "start": sleeper.start}
    for caller in (OWNER, GROUP):
        for verb in sorted(STEERING):
            with pytest.raises(MosixError, match="another user"):
                await nodes.ask(caller, verb, name="SIGKILL", value=1, set={"lock": 1}, to="home", **who)
        assert "secret" not in (await nodes.ask(caller, "process.table", pid=sleeper.pid))["rows"][0]["command"]
    await nodes.ask(ROOT, "process.signal", name="SIGCONT", **who)
    await TwoNodes(same_people=("user1000",)).ask(OWNER, "process.signal", name="SIGCONT", **who)


@pytest.mark.parametrize(("home", "is_own"), [(1, True), (3, False)])
async def test_a_stranger_owns_the_guests_from_its_own_node(sleeper: Sleeper, home: int, is_own: bool) -> None:
    nodes = TwoNodes(same_people=False)
    nodes.migration.guest_list = [GuestHere(sleeper.pid, home, 77, ORDINARY)]
    for caller, owns in ((OWNER, is_own), (STRANGER, False)):
        [row] = (await nodes.ask(caller, "process.table", guests="only"))["rows"]
        assert (not row["why_not"], "secret" in row["command"]) == (owns, owns)
        with contextlib.nullcontext() if owns else pytest.raises(MosixError, match="another user"):
            await nodes.ask(caller, "guest.send", to="home", pid=sleeper.pid, start=sleeper.start)
    assert nodes.sent == [(sleeper.pid, "home")] * is_own


async def test_the_owner_steers_and_a_stranger_does_not(sleeper: Sleeper) -> None:
    nodes = TwoNodes()
    who = {"pid": sleeper.pid, "start": sleeper.start}
    with pytest.raises(MosixError, match="another user"):
        await nodes.ask(STRANGER, "process.signal", name="SIGKILL", **who)
    assert (await nodes.ask(OWNER, "process.renice", value=7, **who))["nice"] == 7
    assert os.getpriority(os.PRIO_PROCESS, sleeper.pid) == 7
    with pytest.raises(MosixError, match="only an administrator may lower"):
        await nodes.ask(OWNER, "process.renice", value=0, **who)
    await nodes.ask(GROUP, "process.renice", value=0, **who)
    with pytest.raises(MosixError, match="No such process"):
        await nodes.ask(OWNER, "process.signal", name="SIGKILL", pid=sleeper.pid, start=sleeper.start + 1)
    assert sleeper.process.poll() is None
    await nodes.ask(OWNER, "process.signal", name="SIGTERM", **who)
    assert sleeper.process.wait(60) == -15


async def test_guests_are_listed_and_sent_away_for_authorised_users(sleeper: Sleeper) -> None:
    nodes = TwoNodes()
    nodes.migration.guest_list = [GuestHere(sleeper.pid, 3, 77, ORDINARY, nmigs=4)]
    for caller, why_not in ((OWNER, ""), (ROOT, ""), (STRANGER, "It belongs to another user.")):
        [row] = (await nodes.ask(caller, "process.table", guests="only"))["rows"]
        assert (row["pid"], row["guest"], row["home_pid"], row["nmigs"]) == (sleeper.pid, 3, 77, 4)
        assert (row["why_not"], "secret" in row["command"]) == (why_not, not why_not)
    assert "at its home" in (await nodes.ask(OWNER, "process.table", pid=sleeper.pid))["rows"][0]["why_not"]
    who = {"pid": sleeper.pid, "start": sleeper.start}
    with pytest.raises(MosixError, match="another user"):
        await nodes.ask(STRANGER, "guest.send", to="home", **who)
    with pytest.raises(MosixError, match="'home' or 'balance'"):
        await nodes.ask(OWNER, "guest.send", to=3, **who)
    with pytest.raises(MosixError, match="does not let users of other nodes"):
        await TwoNodes("nothing").ask(ROOT, "guest.send", to="home", **who)
    assert nodes.sent == []
    await nodes.ask(OWNER, "guest.send", to="home", **who)
    assert nodes.sent == [(sleeper.pid, "home")]


async def test_the_same_uid_under_another_name_is_another_user(
    sleeper: Sleeper, monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes = TwoNodes()
    names = iter(["eva", "om"])  # at the node that asks, and at the one that is asked
    monkeypatch.setattr("omdiscd.services.users_elsewhere.account_name", lambda _uid: next(names))
    with pytest.raises(MosixError, match="another user"):
        await nodes.ask(OWNER, "process.signal", name="SIGKILL", pid=sleeper.pid, start=sleeper.start)


async def test_processes_of_the_system_are_for_root_of_their_own_node(system: Sleeper, sleeper: Sleeper) -> None:
    nodes, who = TwoNodes(), {"pid": system.pid, "start": system.start}
    for caller in (ROOT, GROUP):
        for verb in ("process.signal", "process.renice", "process.set", "migrate"):
            with pytest.raises(MosixError, match="belongs to the system"):
                await nodes.ask(caller, verb, name="SIGKILL", value=1, set={"lock": 1}, to=1, **who)
    assert system.process.poll() is None
    await nodes.ask(ROOT, "process.signal", name="SIGCONT", pid=sleeper.pid, start=sleeper.start)
    await TwoNodes("everything").ask(ROOT, "process.signal", name="SIGCONT", **who)
    with pytest.raises(MosixError, match="does not let users of other nodes"):
        await TwoNodes("nothing").ask(ROOT, "process.signal", name="SIGCONT", pid=sleeper.pid, start=sleeper.start)


async def test_a_process_that_changed_its_user_is_not_the_users(system: Sleeper) -> None:
    code = "import os; os.setresuid(1000, 1000, 0); print(flush=True); import sys; sys.stdin.read()"
    with subprocess.Popen([sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        process.stdout.read(1)
        start = int(Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()[19])
        try:
            with pytest.raises(MosixError, match="another user"):
                await TwoNodes().ask(OWNER, "process.signal", name="SIGKILL", pid=process.pid, start=start)
        finally:
            process.kill()


async def test_arguments_are_shown_to_the_owner_and_to_administrators(sleeper: Sleeper) -> None:
    nodes = TwoNodes()
    for caller, shown in ((OWNER, True), (ROOT, True), (STRANGER, False)):
        [row] = (await nodes.ask(caller, "process.table", pid=sleeper.pid))["rows"]
        assert (row["uid"], row["user"], "secret" in row["command"]) == (ORDINARY, user_name(ORDINARY), shown)
    assert "secret" in command_line(sleeper.pid)
    assert (await nodes.ask(STRANGER, "process.table", text="secret"))["total"] == 0
    assert (await nodes.ask(OWNER, "process.table", text="secret"))["total"] == 1
    listed = await nodes.ask(ROOT, "process.table", sort="pid", down=False, count=1)
    assert (len(listed["rows"]), listed["total"]) == (1, listed["all"])


@pytest.mark.parametrize("verb", ["admin.set", "reload", "node.ask", "process.place", 7])
async def test_nothing_else_can_be_asked(verb: Any) -> None:
    with pytest.raises(MosixError, match="cannot be asked"):
        await TwoNodes().ask(ROOT, verb)


@pytest.mark.parametrize("user", [None, {}, {"uid": NOBODY, "name": "x", "is_admin": True}, {"uid": -1}])
async def test_a_request_that_names_no_user_is_refused(user: Any) -> None:
    body = {"verb": "process.table", "args": {}, "user": user}
    with pytest.raises(MosixError, match="no valid user"):
        await TwoNodes().call_peer(2, "user-asks", body, 1, None)
