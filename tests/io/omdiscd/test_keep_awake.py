"""When the daemon holds logind's lock.  A file lock stands in for logind, and FIFOs for the input devices."""

import asyncio
import contextlib
import os
import subprocess
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from types import SimpleNamespace

import pytest

from omdiscd.power import service
from omdiscd.power.inhibitor import SleepInhibitor
from omdiscd.power.input_devices import InputDevices
from omdiscd.power.supply import is_on_battery

KEYBOARD, LID, ACCELEROMETER = "120013", "21", "9"
DISCHARGING = {"type": "Battery", "status": "Discharging"}


class Desktop:
    """Node 1, with the files of its devices below `root`."""

    def __init__(self, root: Path) -> None:
        self.root, self.homes_of_guests, self.jobs_away, self.polls = root, [], [], 0
        self.write(".", lock="")
        self.logind(f'shift 4; exec flock --close {root}/lock "$@"')

    def guests(self) -> list[SimpleNamespace]:
        return [SimpleNamespace(home=home) for home in self.homes_of_guests]

    def away(self) -> list[int]:
        self.polls += 1
        return self.jobs_away

    def write(self, directory: str, **files: str) -> None:
        (self.root / directory).mkdir(parents=True, exist_ok=True)
        for name, text in files.items():
            (self.root / directory / name).write_text(f"{text}\n")

    def logind(self, script: str) -> None:
        self.write("bin", **{"systemd-inhibit": f"#!/bin/sh\n{script}"})
        (self.root / "bin/systemd-inhibit").chmod(0o755)

    def plug_in(self, capabilities: str) -> Path:
        self.write("dev/input")
        os.mkfifo(device := self.root / "dev/input/event0")
        self.write("sys/class/input/event0/device/capabilities", ev=capabilities)
        return device

    def is_locked(self) -> bool:
        return f":{(self.root / 'lock').stat().st_ino} " in Path("/proc/locks").read_text()

    async def polled(self) -> None:
        before = self.polls
        await until(lambda: self.polls > before + 3)

    @contextlib.asynccontextmanager
    async def running(self, setting: bool | str = True) -> AsyncIterator[None]:
        async with asyncio.TaskGroup() as tasks:
            task = tasks.create_task(service.KeepAwake(1, self, setting, self.root).run())
            yield
            task.cancel()
        await until(lambda: not self.is_locked())


async def until(is_so: Callable[[], bool]) -> None:
    async with asyncio.timeout(30):
        while not is_so():
            await asyncio.sleep(0.005)


@pytest.fixture
def desktop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Desktop:
    monkeypatch.setenv("PATH", f"{tmp_path}/bin", prepend=":")
    monkeypatch.setattr(service, "has_systemd", lambda: True)
    for name in ("POLL_S", "LINGER_S", "RETRY_S"):
        monkeypatch.setattr(service, name, 0.02)
    return Desktop(tmp_path)


async def test_the_lock_is_held_for_guests_and_for_jobs_away(desktop: Desktop) -> None:
    desktop.homes_of_guests.append(1)  # a local guest is at home
    async with desktop.running():
        await desktop.polled()
        assert not desktop.is_locked()
        for work in (desktop.homes_of_guests, desktop.jobs_away):
            work.append(2)
            await until(desktop.is_locked)
            work.pop()
            await until(lambda: not desktop.is_locked())


async def test_the_setting_turns_it_off(desktop: Desktop) -> None:
    desktop.jobs_away.append(2)
    await asyncio.wait_for(service.KeepAwake(1, desktop, False, desktop.root).run(), 30)
    assert not desktop.is_locked()


async def test_always_holds_it_without_work_but_not_on_battery(desktop: Desktop) -> None:
    async with desktop.running("always"):
        await until(desktop.is_locked)
        desktop.write("sys/class/power_supply/BAT0", **DISCHARGING)
        await until(lambda: not desktop.is_locked())


async def test_closing_the_lid_releases_it_without_a_poll(desktop: Desktop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service, "POLL_S", 3600)
    with desktop.plug_in(LID).open("r+b", buffering=0) as lid:
        async with desktop.running("always"):
            await until(desktop.is_locked)
            lid.write(b"closed")
            await until(lambda: not desktop.is_locked())


async def test_it_is_taken_again_after_a_time_without_input(desktop: Desktop, monkeypatch: pytest.MonkeyPatch) -> None:
    desktop.jobs_away.append(2)
    async with desktop.running():
        await until(desktop.is_locked)
        with desktop.plug_in(KEYBOARD).open("r+b", buffering=0) as keyboard:
            keyboard.write(b"password")
            await until(lambda: not desktop.is_locked())
            assert keyboard.read(99) == b"password", "the daemon must not read the keys"
            await desktop.polled()
            assert not desktop.is_locked()
            monkeypatch.setattr(service, "QUIET_S", 0.02)
            await until(desktop.is_locked)


@pytest.mark.parametrize(("capabilities", "is_input"), [(KEYBOARD, True), (ACCELEROMETER, False)])
def test_neither_a_sensor_nor_unplugging_is_input(desktop: Desktop, capabilities: str, is_input: bool) -> None:
    with contextlib.closing(InputDevices(desktop.root)) as devices:
        with desktop.plug_in(capabilities).open("r+b", buffering=0) as device:
            devices.renew()
            device.write(b"event")
            assert devices.has_input() == is_input
        assert not devices.has_input()


async def test_a_refusal_is_logged_once(desktop: Desktop, caplog: pytest.LogCaptureFixture) -> None:
    desktop.logind("echo Access denied >&2; exit 1")
    desktop.jobs_away.append(2)
    async with desktop.running():
        await desktop.polled()
        await desktop.polled()
    assert [one.error for one in caplog.records if one.msg == "power.not_kept_awake"] == ["Access denied"]


@pytest.mark.parametrize(
    ("supplies", "expected"),
    [
        ({}, False),
        ({"hidpp_battery_0": {**DISCHARGING, "scope": "Device"}}, False),
        ({"ucsi-source-psy": {"type": "USB", "online": "0"}}, False),
        ({"BAT0": DISCHARGING, "AC": {"type": "Mains", "online": "1"}}, False),
        ({"BAT0": DISCHARGING, "AC": {"type": "Mains", "online": "0"}}, True),
    ],
)
def test_what_counts_as_battery_power(desktop: Desktop, supplies: dict[str, dict[str, str]], expected: bool) -> None:
    for name, files in supplies.items():
        desktop.write(f"sys/class/power_supply/{name}", **files)
    assert is_on_battery(desktop.root) == expected


@pytest.mark.parametrize("turns", range(1, 8))
async def test_a_cancellation_while_the_lock_is_taken_releases_it(desktop: Desktop, turns: int) -> None:
    inhibitor = SleepInhibitor()
    taking = asyncio.create_task(inhibitor.hold())
    await asyncio.sleep(0)
    subprocess.run(["sh", "-c", f"while flock --nonblock {desktop.root}/lock true; do :; done"], check=True)
    for _ in range(turns - 1):
        await asyncio.sleep(0)
    taking.cancel()
    assert taking in (await asyncio.wait([taking], timeout=30))[0]
    await inhibitor.release()
    await until(lambda: not desktop.is_locked())


async def test_a_release_that_is_cancelled_is_completed_by_the_next(desktop: Desktop) -> None:
    inhibitor = SleepInhibitor()
    await inhibitor.hold()
    holder = inhibitor._process
    releasing = asyncio.create_task(inhibitor.release())
    await asyncio.sleep(0)
    releasing.cancel()
    await inhibitor.release()
    assert holder.returncode is not None


async def test_a_cancellation_during_the_last_release_still_reaps_the_holder(
    desktop: Desktop, monkeypatch: pytest.MonkeyPatch
) -> None:
    kill, killed = asyncio.subprocess.Process.kill, []

    def kill_and_cancel(holder: asyncio.subprocess.Process) -> None:
        if not killed:
            task.cancel()
        killed.append(holder)
        kill(holder)

    async def status_at_the_end() -> int | None:
        with pytest.raises(asyncio.CancelledError):
            await service.KeepAwake(1, desktop, True, desktop.root).run()
        return killed[0].returncode

    monkeypatch.setattr(asyncio.subprocess.Process, "kill", kill_and_cancel)
    desktop.jobs_away.append(2)
    task = asyncio.create_task(status_at_the_end())
    await until(desktop.is_locked)
    desktop.jobs_away.pop()
    assert await task is not None
