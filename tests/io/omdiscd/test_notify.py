"""Notifications to systemd."""

import os
import socket
from pathlib import Path

import pytest

from omdiscd.io import sd_notify
from omdiscd.io.sd_notify import notify, watchdog_period_s
from tests.support.daemons import DEADLINE_S, OneDaemon


def test_a_state_is_one_datagram(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for address in (str(tmp_path / "notify"), f"@openmosix-test-{os.getpid()}"):
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
            systemd.bind(address if address[0] == "/" else "\0" + address[1:])
            systemd.settimeout(30)
            monkeypatch.setenv("NOTIFY_SOCKET", address)
            notify("READY=1")
            assert systemd.recv(100) == b"READY=1"


def test_without_systemd_nothing_happens(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("NOTIFY_SOCKET", raising=False)
    notify("READY=1")
    for address in ("", "relative", str(tmp_path / "missing")):
        monkeypatch.setenv("NOTIFY_SOCKET", address)
        notify("READY=1")


@pytest.mark.parametrize(
    ("usec", "pid", "period_s"),
    [("30000000", None, 15.0), ("30000000", "1", None), ("", None, None), ("x", None, None), ("0", None, None)],
)
def test_the_watchdog_is_fed_twice_as_often_as_asked(
    usec: str, pid: str | None, period_s: float | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("WATCHDOG_USEC", usec)
    monkeypatch.setenv("WATCHDOG_PID", pid or str(os.getpid()))
    assert watchdog_period_s() == period_s


def test_the_scale_stretches_start_watchdog_and_stop(monkeypatch: pytest.MonkeyPatch) -> None:
    said: list[str] = []
    monkeypatch.setattr(sd_notify, "notify", said.append)
    monkeypatch.setattr(sd_notify, "scale", lambda: 5)
    monkeypatch.setenv("WATCHDOG_USEC", "30000000")
    monkeypatch.delenv("WATCHDOG_PID", raising=False)
    sd_notify.notify_starting()
    sd_notify.notify_ready()
    sd_notify.notify_leaving(is_to_return=False)
    assert said == [
        "EXTEND_TIMEOUT_USEC=1500000000",
        "WATCHDOG_USEC=150000000\nREADY=1",
        "STOPPING=1",
        "EXTEND_TIMEOUT_USEC=150000000",
    ]


def test_a_daemon_notifies_start_watchdog_and_stop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
    monkeypatch.setenv("WATCHDOG_USEC", "200000")
    monkeypatch.delenv("WATCHDOG_PID", raising=False)
    daemon = OneDaemon(1)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(tmp_path / "notify"))
        systemd.settimeout(DEADLINE_S)
        try:
            daemon.start()
            assert [systemd.recv(100) for _ in range(3)] == [b"READY=1", b"WATCHDOG=1", b"WATCHDOG=1"]
            assert daemon.end() == 0
            while (said := systemd.recv(100)) != b"STOPPING=1":
                assert said == b"WATCHDOG=1"
        finally:
            daemon.close()
