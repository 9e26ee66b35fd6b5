"""What a released version has stored still opens.  Each file in tests/samples/VERSION was written by that version."""

import contextlib
import json
import os
import shutil
from ipaddress import IPv4Address

import msgspec
import pytest

from migrated.deputy.create import Deputy
from migrated.home.journal import Journal
from migrated.jail.guest_records import read_guest
from migrated.probe.status import read_facts
from omdiscd.admin import rules_file
from omdiscd.admin.store import load_settings
from omdiscd.core.admin import to_plain
from omprotocol import cluster_key, static_map
from openmosixview.collector import reading
from openmosixview.collector.schema import open_history
from tests.support.paths import TESTS

SAMPLES = TESTS / "samples/0.1.0"


def stored(name):
    return json.loads((SAMPLES / name).read_text())


def holds_all_of(sample, value):
    return sample.items() <= json.loads(msgspec.json.encode(value)).items()


def test_journal_record(tmp_path):
    sample = stored("journal.json")
    shutil.copy(SAMPLES / "journal.json", tmp_path / f"{sample['pid']}.json")
    (record,) = Journal(tmp_path).records()
    assert holds_all_of(sample, record)
    assert holds_all_of(sample["hollow"], Deputy.from_json(record.hollow).to_json())


def test_guest_record(tmp_path):
    sample = stored("guest.json") | {"shim_pid": os.getpid()}
    living = sample | {"shim_start_ticks": read_facts(os.getpid()).start_ticks}
    (tmp_path / "guest.json").write_text(json.dumps(living))
    del sample["shim_start_ticks"]
    guest = read_guest(tmp_path)
    assert holds_all_of(sample.pop("hints"), guest.hints)
    assert holds_all_of(sample, guest)


def test_settings():
    assert holds_all_of(stored("admin.json"), to_plain(load_settings(SAMPLES)))


def test_process_rules(monkeypatch):
    sample = stored("processes.json")
    monkeypatch.setattr(rules_file, "boot_id", lambda: sample["boot_id"])
    ((pid, start_ticks, rules),) = sample["rules"]
    assert holds_all_of(rules, rules_file.load_rules(SAMPLES)[pid, start_ticks])


@pytest.mark.root
def test_key(tmp_path):
    shutil.copy(SAMPLES / "example.key", key := tmp_path / "cluster.key")
    key.chmod(0o400)
    assert cluster_key.fingerprint(cluster_key.load(key)) == "32bedfa67be372be"


def test_map():
    table = static_map.parse_map((SAMPLES / "openmosix.map").read_text(), lambda _name: None)
    assert static_map.own_node(table, IPv4Address("192.168.0.5")) == 5
    assert static_map.render_map(table) == (SAMPLES / "openmosix.map").read_text()


def test_collector_database(tmp_path):
    shutil.copy(SAMPLES / "history.db", tmp_path)
    with contextlib.closing(open_history(tmp_path / "history.db")) as history:
        (move,) = reading.events(history, 1_700_000_000, 1_700_001_000)["moves"]
    assert (move["pid"], move["to"], move["command"]) == (7, 2, "job")
