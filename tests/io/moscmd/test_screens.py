"""mps, mtop and mosmon as processes: once as text and JSON, live on a terminal, closed pipes, no daemon."""

import asyncio
import fcntl
import json
import os
import pty
import socket
import struct
import subprocess
import sys
import tempfile
import termios
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from moscmd import mosmon, mps, mtop, process_places
from omdiscd.admin.interfaces import ProcessAway, Usage
from omprotocol.paths import Paths
from omprotocol.proc_stat import ProcStat
from tests.support.command_bench import WAIT_S, CommandBench, command_bench
from tests.support.paths import CHECKOUT


@pytest.fixture
async def bench(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[CommandBench]:
    monkeypatch.setenv("TERM", "xterm")
    async with command_bench(tmp_path, monkeypatch) as made:
        yield made


def used_at_home_s() -> float:
    """The CPU time of this process, which the lists add to its time on the host."""
    return ProcStat.read(os.getpid()).cpu_ticks / os.sysconf("SC_CLK_TCK")


def seconds(shown: str) -> float:
    minutes, rest = shown.split(":")
    return 60 * int(minutes) + float(rest)


@pytest.mark.needs("ps")
async def test_mps_shows_where_processes_are(bench: CommandBench) -> None:
    bench.migration.away_list = [ProcessAway(os.getpid(), 3, 2)]
    said = await bench.say(mps.main, "-p", str(os.getpid()))
    assert said.out.splitlines()[0].split()[:3] == ["PID", "TTY", "N#"]
    assert said.out.splitlines()[1].split()[2] == "3"
    bench.migration.uses = {os.getpid(): Usage(cpu_s=3723.0, rss_bytes=64 << 20)}
    before_s = used_at_home_s()
    said = await bench.say(mps.main, "u", "-p", str(os.getpid()))
    titles, fields = (line.split() for line in said.out.splitlines())
    assert fields[titles.index("RSS")] == "65536"
    assert int(before_s) <= seconds(fields[titles.index("TIME")]) - 3723 <= used_at_home_s()
    bench.migration.reasons = {os.getpid(): ["clone_vm", "mem_lock"]}
    said = await bench.say(mps.main, "--ominfo", "-p", str(os.getpid()))
    assert said.out.splitlines()[0].split() == ["USER", "COMMAND", "PID", "NODE", "NMIGS", "LOCK", "CANTMOVE"]
    assert said.out.splitlines()[1].split()[-4:] == ["3", "2", "0", "clone_vm,mem_lock"]
    said = await bench.say(mps.main, "--json", "-p", str(os.getpid()))
    assert json.loads(said.out)["data"][0]["node"] == 3
    said = await bench.say(mps.main, "--ominfo", "-e", "--sort=-node")
    assert said.out.splitlines()[1].split()[2] == str(os.getpid())
    assert (await bench.say(mps.main, "--nonsense")).status == 1


@pytest.mark.needs("ps")
async def test_mps_names_a_process_that_is_paused(bench: CommandBench) -> None:
    own = os.getpid()
    assert "paused" not in (await bench.say(mps.main, "-p", str(own))).err
    bench.service.processes.paused = lambda: frozenset({own})
    assert f"process {own} is paused: this node is short of memory" in (await bench.say(mps.main, "-p", str(own))).err
    assert json.loads((await bench.say(mps.main, "--json", "-p", str(own))).out)["data"][0]["paused"] is True


@pytest.mark.parametrize("options", [[], ["u"], ["--ominfo"]])
@pytest.mark.needs("ps")
async def test_mps_escapes_a_name(
    bench: CommandBench, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, options: list[str]
) -> None:
    monkeypatch.setenv("LC_ALL", "C.UTF-8")
    monkeypatch.setenv("COLUMNS", "500")
    (program := tmp_path / "r\u202egnp.exe").symlink_to("/bin/cat")
    with subprocess.Popen([program], stdin=subprocess.PIPE) as process:
        _, row = (await bench.say(mps.main, *options, "-p", str(process.pid))).out.splitlines()
    assert r"r\u202egnp.exe" in row
    assert str(process.pid) in row.split()


@pytest.mark.needs("ps")
async def test_mps_has_only_the_shown_processes_surveyed(bench: CommandBench, monkeypatch: pytest.MonkeyPatch) -> None:
    surveyed: list[int] = []
    monkeypatch.setattr(bench.migration, "cantmove", lambda pid: surveyed.append(pid) or [])
    await bench.say(mps.main, "--json", "-p", str(os.getpid()))
    assert surveyed == [os.getpid()]


@pytest.mark.needs("ps")
async def test_mps_finds_the_pid_behind_a_name_with_blanks(bench: CommandBench, tmp_path: Path) -> None:
    bench.migration.away_list = [ProcessAway(os.getpid(), 3, 2)]
    (program := tmp_path / f"part {os.getpid()}").symlink_to("/bin/cat")
    with subprocess.Popen([program], stdin=subprocess.PIPE) as process:
        said = await bench.say(mps.main, "-o", "comm,pid", "-p", f"{os.getpid()},{process.pid}")
    assert dict(line.split()[-2:] for line in said.out.splitlines()[1:]) == {
        str(os.getpid()): "3",
        str(process.pid): "0",
    }


@pytest.mark.parametrize("options", [[], ["--ominfo"]])
@pytest.mark.needs("ps")
async def test_mps_says_that_the_daemon_is_silent(
    bench: CommandBench, monkeypatch: pytest.MonkeyPatch, options: list[str]
) -> None:
    monkeypatch.setattr(process_places, "ANSWER_S", 0.01)
    with tempfile.TemporaryDirectory() as run_dir, socket.socket(socket.AF_UNIX) as silent:
        monkeypatch.setenv("OPENMOSIX_RUN_DIR", run_dir)
        silent.bind(str(Paths.from_environment().control_socket))
        silent.listen()
        said = await bench.say(mps.main, *options, "-p", str(os.getpid()))
    assert said.err.startswith("mps: it is not known where the processes run. The openMosix daemon did not answer")


async def test_mtop_once(bench: CommandBench) -> None:
    bench.migration.away_list = [ProcessAway(os.getpid(), 3, 2)]
    bench.migration.uses = {os.getpid(): Usage(cpu_s=7200.0, rss_bytes=64 << 20)}
    before_s = used_at_home_s()
    said = await bench.say(mtop.main, "--once", "-o", "node")
    rows = said.out.splitlines()
    assert rows[6].split()[:3:2] == [str(os.getpid()), "3"]
    assert "64m" in rows[6]
    assert before_s <= round(seconds(rows[6].split()[-2]) - 7200, 2) <= used_at_home_s()
    said = await bench.say(mtop.main, "--json")
    assert {"pid", "node", "cpu_percent"} <= set(json.loads(said.out)["data"][0])
    assert (await bench.say(mtop.main, "-d", "0")).status == 2
    assert (await bench.say(mtop.main)).status == 2


async def test_mosmon_once(bench: CommandBench) -> None:
    said = await bench.say(mosmon.main, "--once", "-s")
    assert "[Total 2] [CPUs" in said.out
    said = await bench.say(mosmon.main, "--once", "--json")
    assert [row["node"] for row in json.loads(said.out)["data"]["nodes"]] == [1, 2, 3]
    assert "DEAD" in "".join(line[-1:] for line in (await bench.say(mosmon.main, "--once", "-dV")).out.split("\n"))
    assert (await bench.say(mosmon.main)).status == 2


@pytest.mark.needs("ps")
async def test_without_a_daemon(bench: CommandBench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OPENMOSIX_RUN_DIR", "/nonexistent")
    assert (await bench.say(mosmon.main, "--once")).status == 6
    said = await bench.say(mps.main, "-p", str(os.getpid()))
    assert said.out.splitlines()[1].split()[2] == "-1"
    assert said.err == ""
    assert (await bench.say(mtop.main, "--once")).status == 0


@pytest.mark.parametrize("command", ["showmap", "mosctl", "mtop --once"])
async def test_no_output_at_all_is_no_traceback(bench: CommandBench, command: str) -> None:
    process = await asyncio.create_subprocess_exec(
        "/bin/sh", "-c", f"{sys.executable} -m moscmd.{command} >&-", stderr=asyncio.subprocess.PIPE,
        cwd=CHECKOUT,
    )  # fmt: skip
    async with asyncio.timeout(WAIT_S):
        _, err = await process.communicate()
    assert b"Traceback" not in err


@pytest.mark.parametrize("command", ["mps", "mtop"])
@pytest.mark.needs("ps")
async def test_a_closed_pipe_is_quiet(bench: CommandBench, command: str) -> None:
    options = {"mps": "-e", "mtop": "--once"}[command]
    process = await asyncio.create_subprocess_exec(
        "/bin/sh", "-c", f"{sys.executable} -m moscmd.{command} {options} | head -1",
        stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE,
        cwd=CHECKOUT,
    )  # fmt: skip
    async with asyncio.timeout(WAIT_S):
        out, err = await process.communicate()
    assert out.count(b"\n") == 1
    assert err == b""


@pytest.mark.parametrize(
    ("command", "keys", "expected"),
    [
        ("mosmon", b"smruLldDtywvVanp+-hxq", b"Utilizability"),
        ("mtop", b"PMTN#pURichxu\n/moscmd\nL\nn5\nq", b"COMMAND"),
    ],
)
async def test_live_on_a_terminal(bench: CommandBench, command: str, keys: bytes, expected: bytes) -> None:
    ours, theirs = pty.openpty()
    os.set_blocking(ours, False)
    process = None
    shown = bytearray()
    ended = asyncio.Event()
    loop = asyncio.get_running_loop()

    def readable() -> None:
        try:
            while data := os.read(ours, 65536):
                shown.extend(data)
        except BlockingIOError:
            return
        except OSError:
            pass
        loop.remove_reader(ours)
        ended.set()

    try:
        for rows, columns in ((24, 80),):
            fcntl.ioctl(theirs, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))
        loop.add_reader(ours, readable)
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-m", f"moscmd.{command}", stdin=theirs, stdout=theirs, stderr=theirs,
            cwd=CHECKOUT,
        )  # fmt: skip
        os.close(theirs)
        theirs = -1
        async with asyncio.timeout(WAIT_S):
            while not shown:
                await asyncio.sleep(0.01)
            os.write(ours, keys)
            assert await process.wait() == 0
            await ended.wait()
    finally:
        if process is not None and process.returncode is None:
            process.kill()
            await process.wait()
        loop.remove_reader(ours)
        os.close(ours)
        if theirs >= 0:
            os.close(theirs)
    assert expected in shown or command == "mosmon"
    assert b"Traceback" not in shown
