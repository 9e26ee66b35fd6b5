"""What a released version has stored still opens.  Each file in tests/samples/RELEASE was written by that release."""

import base64
import contextlib
import json
import os
import shutil
from ipaddress import IPv4Address

import msgspec
import pytest

from migrated.checkpoint.file.reader import read_checkpoint
from migrated.deputy.create import Deputy
from migrated.home.journal import Journal
from migrated.jail.guest_records import read_guest
from migrated.jail.placed_processes import placed_away, placed_guests
from migrated.mfs.protocol.content_digests import DigestTable
from migrated.mfs.protocol.stored_digests import restore_digests
from migrated.mfs.server.undo.set_aside_store import SetAsideStore
from migrated.probe.status import read_facts
from migrated.wire.placed_records import ShimRecord, read_shim, read_usage
from omdiscd.accounting import store as accounting_store
from omdiscd.admin import rules_file
from omdiscd.admin.store import load_settings
from omdiscd.balancing.speed import kept_speed
from omdiscd.configuration.known_nodes_file import load_known_nodes
from omdiscd.core.admin import to_plain
from omdiscd.io.node_key import load_node_key
from omdiscd.migration.checkpoint_jobs import JobList
from omdiscd.placement.programs_file import load_programs
from omprotocol import cluster_key, static_map
from omprotocol.paths import Paths
from openmosixview.collector import reading
from openmosixview.collector.schema import open_history
from tests.support.paths import TESTS

SAMPLES = TESTS / "samples"
THIRD = SAMPLES / "c3951ee9"
PLACING = pytest.mark.parametrize("release", [THIRD, SAMPLES / "15d2a9a9"], ids=lambda path: path.name)
"""The releases with placed jobs and node keys."""


@pytest.fixture(params=["0.1.0", "0.2.0", "c3951ee9", "15d2a9a9"])
def release(request):
    return SAMPLES / request.param


def stored(path):
    return json.loads(path.read_text())


def holds_all_of(sample, value):
    return sample.items() <= json.loads(msgspec.json.encode(value)).items()


@pytest.mark.parametrize("path", sorted(SAMPLES.glob("*/*journal.json")), ids=lambda path: "/".join(path.parts[-2:]))
def test_journal_record(path, tmp_path):
    sample = stored(path)
    shutil.copy(path, tmp_path / f"{sample['pid']}.json")
    (record,) = Journal(tmp_path).records()
    assert holds_all_of(sample, record)
    assert holds_all_of(sample["hollow"], Deputy.from_json(record.deputy).to_json())


def test_guest_record(release, tmp_path):
    sample = stored(release / "guest.json") | {"shim_pid": os.getpid()}
    living = sample | {"shim_start_ticks": read_facts(os.getpid()).start_ticks}
    (tmp_path / "guest.json").write_text(json.dumps(living))
    del sample["shim_start_ticks"]
    assert sample.pop("version", 1) == 1
    guest = read_guest(tmp_path)
    assert not sample["hints"].pop("with_children", False)  # it concerned only moves home
    assert holds_all_of(sample.pop("hints"), guest.hints)
    assert holds_all_of(sample, guest)


def test_settings(release):
    assert holds_all_of(stored(release / "admin.json"), to_plain(load_settings(release)))


def test_process_rules(release, monkeypatch):
    sample = stored(release / "processes.json")
    monkeypatch.setattr(rules_file, "boot_id", lambda: sample["boot_id"])
    loaded = rules_file.load_rules(release)
    assert len(loaded) == len(sample["rules"]) > 0
    for pid, start_ticks, rules in sample["rules"]:
        assert holds_all_of(rules, loaded[pid, start_ticks])


@pytest.mark.root
def test_key(release, tmp_path):
    shutil.copy(release / "example.key", key := tmp_path / "cluster.key")
    key.chmod(0o400)
    fingerprints = {
        "0.1.0": "32bedfa67be372be",
        "0.2.0": "588dc29f168c60d6",
        "c3951ee9": "eb95db65f6da45ad",
        "15d2a9a9": "6d7e10e7560a5b26",
    }
    assert cluster_key.fingerprint(cluster_key.load(key)) == fingerprints[release.name]


def test_map(release):
    table = static_map.parse_map((release / "openmosix.map").read_text(), lambda _name: None)
    assert static_map.own_node(table, IPv4Address("192.168.0.5")) == 5
    assert static_map.render_map(table) == (release / "openmosix.map").read_text()


def test_collector_database(tmp_path):
    shutil.copy(SAMPLES / "0.1.0/history.db", tmp_path)
    with contextlib.closing(open_history(tmp_path / "history.db")) as history:
        (move,) = reading.events(history, 1_700_000_000, 1_700_001_000)["moves"]
    assert (move["pid"], move["to"], move["command"]) == (7, 2, "job")


def test_collector_database_with_every_table_filled(tmp_path):
    shutil.copy(SAMPLES / "0.2.0/history.db", tmp_path)
    with contextlib.closing(open_history(tmp_path / "history.db")) as history:
        whole = reading.as_json(history, 0, 2**40)
        processes = [reading.processes_at(history, node, 2**40)["rows"] for node in reading.process_nodes(history)]
    assert [(move["pid"], move["from"], move["to"]) for move in whole["moves"]] == [(43, 1, 2), (43, 2, 1), (43, 1, 2)]
    assert [mark["text"] for mark in whole["marks"]] == ["sample"]
    assert {node: facts["speed"] for node, facts in whole["nodes"].items()} == {1: 12345, 2: 10800, 3: 12423}
    assert sorted(sample["load"] for sample in whole["samples"]) == [5.8, 9.9, 10.8, 11.6, 13.0, 22.0]
    assert [sum(row["command"] == "om-zygote" for row in rows) for rows in processes] == [1, 1, 1]


@pytest.mark.parametrize(
    ("release", "moves"),
    [("c3951ee9", [(35, 1, 3), (35, 3, 1), (87, 1, 2)]), ("15d2a9a9", [(36, 1, 2), (36, 2, 1), (36, 1, 2)])],
)
def test_collector_database_of_a_later_release(release, moves, tmp_path):
    shutil.copy(SAMPLES / release / "history.db", tmp_path)
    with contextlib.closing(open_history(tmp_path / "history.db")) as history:
        whole = reading.as_json(history, 0, 2**40)
    assert [(move["pid"], move["from"], move["to"]) for move in whole["moves"]] == moves
    assert [mark["text"] for mark in whole["marks"]] == ["sample"]


@pytest.mark.parametrize("state_dir", ["0.2.0", "c3951ee9", "c3951ee9/host", "15d2a9a9", "15d2a9a9/host"])
def test_accounting(state_dir):
    sample, loaded = stored(SAMPLES / state_dir / "accounting.json"), accounting_store.load(SAMPLES / state_dir)
    assert all(holds_all_of(*pair) for pair in zip(sample.pop("rows"), loaded.rows, strict=True))
    assert holds_all_of(sample, loaded)


def test_measured_speed():
    assert (kept_speed(SAMPLES / "0.2.0"), kept_speed(THIRD), kept_speed(SAMPLES / "15d2a9a9")) == (12226, 20628, 22402)


@PLACING
def test_programs(release):
    programs = [[one.path, one.variant] for one in load_programs(release)]
    assert programs == stored(release / "programs.json")["programs"]


def test_digests(tmp_path):
    shutil.copy(SAMPLES / "digests.json", tmp_path)
    restore_digests(Paths(tmp_path, tmp_path))
    with contextlib.closing(DigestTable(tmp_path)) as table:
        entries = [[*entry[:4], base64.b64encode(entry.digest).decode()] for entry in table.entries()]
    assert entries == stored(SAMPLES / "digests.json")["files"]


@PLACING
def test_known_nodes(release):
    sample = stored(release / "known-nodes.json")["known"]
    known = load_known_nodes(release, base64.b64decode((release / "example.key").read_text()))
    for part in "nodes", "shut_out":
        assert all(holds_all_of(*pair) for pair in zip(sample[part], getattr(known, part), strict=True))
    assert known.retired_keys == [base64.b64decode(key) for key in sample["retired_keys"]]


@pytest.mark.root
@PLACING
def test_node_key(release, tmp_path):
    shutil.copy(release / "node.key", key := tmp_path / "node.key")
    key.chmod(0o400)
    assert load_node_key(tmp_path).node_id == stored(release / "known-nodes.json")["known"]["nodes"][0]["node_id"]


def test_records_of_a_placed_job(monkeypatch):
    monkeypatch.setattr(ShimRecord, "is_alive", True)
    (away,), (guest,) = placed_away(THIRD), placed_guests(THIRD / "host")
    assert (away.pid, away.start_ticks, away.node, away.uid) == (75, 31391, 2, 1000)
    assert (guest.pid, guest.home, guest.uid, guest.shim_pid, guest.host_pid) == (75, 1, 1000, 39, 48)
    jail = THIRD / "host/standing" / guest.migration_id
    assert holds_all_of(stored(jail / "shim.json"), read_shim(jail))
    assert read_usage(jail) == (1, pytest.approx(0.039627, abs=1e-6))


def test_records_of_a_job_that_15d2a9a9_has_placed(monkeypatch):
    monkeypatch.setattr(ShimRecord, "is_alive", True)
    (away,), (guest,) = placed_away(SAMPLES / "15d2a9a9"), placed_guests(SAMPLES / "15d2a9a9/host")
    assert (away.pid, away.start_ticks, away.node, away.uid) == (80, 259595, 2, 1000)
    assert (guest.pid, guest.home, guest.uid, guest.shim_pid, guest.host_pid) == (80, 1, 1000, 84, 96)
    jail = SAMPLES / "15d2a9a9/host/standing" / guest.migration_id
    sample = stored(jail / "shim.json")
    del sample["has_other_account"], sample["other_accounts"]  # such a jail starts no more jobs in any case
    assert holds_all_of(sample, read_shim(jail))


def test_a_checkpoint_of_15d2a9a9_and_its_list():
    (job,) = JobList(SAMPLES / "15d2a9a9").read()
    (listed,) = (SAMPLES / "15d2a9a9/checkpoints").iterdir()
    assert holds_all_of(stored(listed), job)
    with (SAMPLES / "15d2a9a9/job.ckpt").open("rb") as file:
        checkpoint = read_checkpoint(file)
    assert (checkpoint.job.pid, checkpoint.surroundings.saver.every_s) == (job.pid, 3600)
    assert [one.path for one in checkpoint.surroundings.temporary] == [job.tmpdir, f"{job.tmpdir}/scratch"]


def test_the_files_that_a_rollback_has_kept_are_listed_and_expire(tmp_path):
    shutil.copytree(SAMPLES / "c0c5855f", tmp_path, dirs_exist_ok=True)
    store = SetAsideStore(tmp_path / "state")
    (kept,) = store.kept()
    assert kept.pid == 4711
    assert sorted(os.listdir(f"{kept.path}/home/pat")) == ["all.log.from-byte-12", "result"]
    store.expire(kept.made_s + 6 * 24 * 3600)
    assert store.kept() == [kept]
    store.expire(kept.made_s + 8 * 24 * 3600)
    assert not store.kept()
