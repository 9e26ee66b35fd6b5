"""The migration service with placed processes.  The test itself plays the placer and the standing shim."""

import asyncio
import contextlib
import os
import subprocess
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import msgspec
import pytest

from migrated.catch.description import JobOwner
from migrated.core.compatibility import PROTOCOL, Profile
from migrated.daemon import service as service_module
from migrated.daemon import standing_jails
from migrated.daemon.service import MigrationService
from migrated.home.outcome_query import CopyOutcome
from migrated.jail.placed_processes import placed_away, placed_guests
from migrated.linux.spawn import Shims
from migrated.probe.status import read_facts
from migrated.wire.placed_records import PlacerRecords, StandingRecords, read_shim
from migrated.wire.request_socket import serve_placer_requests
from migrated.wire.requests import MoveReport
from migrated.wire.standing_requests import JobHomeRequest, StandingLinks
from omprotocol.certificates import Identity
from omprotocol.errors import MosixError

PID, OWNER = os.getpid(), JobOwner(1000, 1000)


@pytest.fixture(autouse=True)
def no_zygote(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Shims, "prepare", lambda _: None)


@contextlib.asynccontextmanager
async def daemon(
    run_dir: Path, veto: Callable[[Any], str | None] = lambda _: None, same_people: tuple[str, ...] = ()
) -> AsyncIterator[MigrationService]:
    """The running service of node 1.  Node 3 is incompatible."""
    node: Any = SimpleNamespace(
        number=1,
        address="127.0.0.1",
        peer_port=1,
        profile=Profile(),
        waived=(),
        same_people=same_people,
        paths=SimpleNamespace(journal_dir=run_dir / "journal", run_dir=run_dir, state_dir=run_dir / "state"),
        identity=Identity.create(bytes(32), 1),
        listen_address="127.0.0.1",
        id_of=lambda _: "",
        profile_of=lambda _: None,
        number_now=lambda number: number,
        address_of=lambda _: "127.0.0.1",
        obstacle_to=lambda to: "it differs" if to == 3 else "",
    )
    service = MigrationService(node, veto)
    running = asyncio.create_task(service.run())
    await asyncio.sleep(0)  # the service starts
    await asyncio.sleep(0)  # its parts start
    try:
        yield service
    finally:
        running.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await running


def give_to_dead_shim(directory: Path) -> None:
    with subprocess.Popen(["true"]) as ended:
        record = msgspec.structs.replace(read_shim(directory), shim_pid=ended.pid)
    (directory / "shim.json").write_bytes(msgspec.json.encode(record))


async def test_a_new_daemon_lists_a_placed_process_and_brings_it_home(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)  # the path of a socket must be short
    records = PlacerRecords(Path(), OWNER, 1)
    records.add(PID, read_facts(PID).start_ticks, 2)

    async def handle(request: Any, _progress: Any) -> msgspec.Struct:
        if isinstance(request, JobHomeRequest):
            records.remove(request.pid)
            return MoveReport(request.pid, 2, 1)
        return StandingLinks(["served"])

    async with await serve_placer_requests(records.directory, handle), daemon(Path()) as service:
        assert [(entry.pid, entry.node, entry.uid) for entry in service.away()] == [(PID, 2, 1000)]
        assert (service.moves(PID), service.reasons(PID)) == (1, [])
        assert (await service.wants(0, "served"), await service.wants(0, "given up")) == (True, False)
        assert (await service.move(PID, 2, AsyncMock()))["already"]
        with pytest.raises(MosixError, match="cannot move to node 3"):
            await service.move(PID, 3, AsyncMock())
        assert service.away()

        report = await service.move(PID, 1, AsyncMock())
        assert (report["origin"], report["target"], service.away(), service.moves(PID)) == (2, 1, [], 2)


async def test_a_silent_placer_keeps_its_jails_and_a_dead_one_has_no_jobs(tmp_path: Path) -> None:
    records = PlacerRecords(tmp_path, OWNER, 1)
    records.add(PID, 1, 2)
    async with daemon(tmp_path) as service:
        assert await service.wants(0, "any")
    give_to_dead_shim(records.directory)
    assert placed_away(tmp_path) == []
    async with daemon(tmp_path) as service:
        assert (service.away(), await service.wants(0, "any"), records.directory.exists()) == ([], False, False)


async def test_a_jail_starts_jobs_only_while_a_daemon_takes_guests(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    records, refused_uids = StandingRecords(tmp_path, "jail", OWNER, 2, has_private_uid=True), set()
    assert not records.add(7, PID)
    async with daemon(tmp_path, lambda offer: "blocked" if offer["uid"] in refused_uids else None) as service:
        assert records.add(7, PID)
        assert (service.outcome("jail"), service.outcome("other")) == (CopyOutcome.RUNNING, CopyOutcome.NEVER_RAN)
        refused_uids.add(OWNER.uid)
        assert [(guest.pid, guest.host_pid, guest.home) for guest in service.guests()] == [(7, PID, 2)]
        assert not records.add(8, PID)

        refused_uids.clear()
        monkeypatch.setattr(service_module, "MAX_GUESTS", 2)
        assert len(service.guests()) == 1
        assert records.add(8, PID)
        assert len(service.guests()) == 2
        assert not records.is_open()
        records.remove(8)
        assert len(service.guests()) == 1
        assert records.is_open()
    assert not records.is_open()
    assert [guest.pid for guest in placed_guests(tmp_path)] == [7]


@pytest.mark.parametrize(("same_people", "is_open"), [(("alice",), True), (("bob",), False)])
async def test_a_jail_without_a_private_uid_needs_its_account_declared(
    tmp_path: Path, same_people: tuple[str, ...], is_open: bool
) -> None:
    records = StandingRecords(tmp_path, "jail", OWNER, 2, account="alice")
    async with daemon(tmp_path, same_people=same_people):
        assert records.is_open() == is_open


async def test_the_usage_of_a_dead_jail_is_told_before_it_is_removed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(standing_jails, "_USAGE_KEPT_S", 0)
    records = StandingRecords(tmp_path, f"test{PID}", OWNER, 2, has_private_uid=True)
    async with daemon(tmp_path):
        for pid, cpu_s in ((7, 0.25), (8, None), (9, 0.5)):
            assert records.add(pid, PID)
            records.remove(pid, cpu_s)
    give_to_dead_shim(records.directory)
    async with daemon(tmp_path) as service, asyncio.timeout(30):
        assert [(one.uid, one.home, one.usage) for one in service.standing_accounts()] == [(1000, 2, (2, 0.75))]
        while records.directory.exists():
            await asyncio.sleep(0.01)


@pytest.mark.parametrize(
    ("change", "code"),
    [
        ({}, "blocked"),
        ({"protocol": PROTOCOL + 1}, "incompatible"),
        ({"migration_id": "../up"}, "bad-request"),
        ({"owner": [0, 0, []]}, "bad-request"),
        ({"token": None}, "bad-request"),
    ],
)
async def test_an_offer_is_checked_before_a_shim_starts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, change: dict[str, Any], code: str
) -> None:
    monkeypatch.setattr("migrated.daemon.admission.obstacle", lambda *_: "")
    offer = {"protocol": PROTOCOL, "profile": msgspec.to_builtins(Profile()), "waived": [], "users": [[54321, "none"]]}
    offer |= {"migration_id": "a1", "token": "t", "owner": [54321, 54321, []], "silence_s": 1.0}
    async with daemon(tmp_path, lambda _: "No guests.") as service:
        with pytest.raises(MosixError) as raised:
            await service.accept_standing(2, offer | change, "127.0.0.1")
    assert raised.value.code == code
