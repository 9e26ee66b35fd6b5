"""Lending a workstation: when its owner counts as active, and idle priority in the layouts of cgroup v2."""

import time
from pathlib import Path

import pytest

from balancer.owner import OwnerWatch
from omdiscd.balancing import idle_priority
from omdiscd.balancing.idle_priority import IdlePriority
from omdiscd.balancing.seats import is_seat_in_use


def test_the_owner_is_active_from_lasting_load_until_a_quiet_time_has_passed() -> None:
    watch, states = OwnerWatch(threshold=0.3, quiet_s=4.0), ""
    for second, load in enumerate([0.1, 1, 1, 0, 1, 1, 1, 0, 1, 0, 0.2, 0]):
        watch.observe(load, float(second))
        states += "A" if watch.is_active else "-"
    assert states == "------AAAA--"


def test_an_owner_at_the_keyboard_is_active_without_load() -> None:
    watch, states = OwnerWatch(threshold=0.3, quiet_s=4.0), []
    for second, is_at_keyboard in enumerate([False, True, False]):
        watch.observe(0.0, float(second), is_at_keyboard=is_at_keyboard)
        states.append(watch.is_active)
    assert states == [False, True, False]


@pytest.mark.parametrize(
    ("changes", "age_s", "is_in_use"),
    [
        ("", 9000, True),
        ("IdleHint=yes", 9, False),
        ("IdleSinceHint=0", 9, False),  # a desktop that never sets the hint
        ("Class=greeter", 9, False),
        ("LockedHint=yes", 9, False),
        ("Type=tty", 9, True),
        ("Type=tty", 900, False),
        ("ActiveSession=", 9, False),
    ],
)
def test_who_counts_as_being_at_the_keyboard(tmp_path, monkeypatch, changes, age_s, is_in_use) -> None:
    since_us = int((time.time() - age_s) * 1e6)
    usual = f"ActiveSession=c2 Class=user Type=wayland LockedHint=no IdleHint=no IdleSinceHint={since_us}"
    (program := tmp_path / "loginctl").write_text(f"#!/bin/sh\nprintf '%s\\n' {usual} {changes}\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert is_seat_in_use() is is_in_use


def in_groups(monkeypatch: pytest.MonkeyPatch, leaf: Path) -> None:
    leaf.mkdir(parents=True)
    monkeypatch.setattr(idle_priority, "groups_of", lambda _pid, name: [] if name else [leaf, *leaf.parents])


def test_a_jail_is_made_idle_and_a_later_daemon_resets_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    jail = tmp_path / "openmosix-jail-1"
    in_groups(monkeypatch, jail / "openmosix-guest-1")
    (jail / "cpu.idle").write_text("0")
    IdlePriority(tmp_path / "record").lower([1])
    assert ((jail / "cpu.idle").read_text(), (tmp_path / "cgroup.subtree_control").read_text()) == ("1", "+cpu")
    IdlePriority(tmp_path / "record").reset()
    assert (jail / "cpu.idle").read_text() == "0"


def test_the_slice_is_set_through_systemd_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    in_groups(monkeypatch, tmp_path / "openmosix.slice/guests.scope/openmosix-jail-1")
    (tmp_path / "openmosix.slice/cpu.weight").write_text("20\n")
    weights: list[str] = []
    monkeypatch.setattr(idle_priority, "_set_slice_weight", weights.append)
    priority = IdlePriority(tmp_path / "record")
    priority.lower([1, 2])
    priority.lower([])
    priority.reset()
    assert weights == ["idle", "20"]


def test_a_missing_controller_is_logged_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    in_groups(monkeypatch, tmp_path / "openmosix-guest-1")
    priority = IdlePriority(tmp_path / "record")
    for _ in range(3):
        priority.lower([1])
    assert caplog.text.count("lending.guest_keeps_normal_priority") == 1
