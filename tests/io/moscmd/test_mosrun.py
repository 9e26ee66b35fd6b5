"""migrate, mosrun and the wrapper scripts as processes of their own, against the real control server."""

import asyncio
import json
import os
import re
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from migrated.probe.status import children
from moscmd import migrate, mosrun
from moscmd.mosrun_options import LONG_OPTIONS
from omdiscd.control.registry import Caller
from omprotocol.errors import MosixError
from tests.support.command_bench import WAIT_S, CommandBench, command_bench
from tests.support.paths import CHECKOUT

SCRIPTS = CHECKOUT / "scripts"


@pytest.fixture
async def bench(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[CommandBench]:
    bin_dir = tmp_path / "bin"
    bin_dir.mkdir()
    mosrun = bin_dir / "mosrun"
    root = SCRIPTS.parent
    mosrun.write_text(
        f"#!{sys.executable}\nimport sys\nsys.path.insert(0, {str(root)!r})\n"
        "from moscmd.mosrun import main\nsys.exit(main())\n"
    )
    mosrun.chmod(0o755)
    monkeypatch.setenv("PATH", f"{bin_dir}:{SCRIPTS}:{os.environ['PATH']}")
    async with command_bench(tmp_path, monkeypatch) as made:
        yield made


async def sh(script: str) -> tuple[int, str]:
    process = await asyncio.create_subprocess_exec(
        "/bin/sh", "-c", script, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT
    )
    async with asyncio.timeout(WAIT_S):
        output, _ = await process.communicate()
    return process.returncode or 0, output.decode()


async def rules_of_a_job(bench: CommandBench, start: str) -> dict[str, Any]:
    """Settings of a job that `start` runs, looked at while it runs."""
    process = await asyncio.create_subprocess_exec(
        "/bin/sh", "-c", f"exec {start} sh -c 'echo started; exec cat'",
        stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE,
    )  # fmt: skip
    assert process.stdin
    assert process.stdout
    try:
        async with asyncio.timeout(WAIT_S):
            assert await process.stdout.readline() == b"started\n"
        return bench.service.processes.facts(process.pid)
    finally:
        process.stdin.close()
        async with asyncio.timeout(WAIT_S):
            await process.wait()


async def test_the_exit_status_is_that_of_the_program(bench: CommandBench) -> None:
    assert await sh("mosrun sh -c 'echo out; exit 7'") == (7, "out\n")
    assert (await sh("mosrun -l sh -c 'kill -9 $$'; echo $?"))[1].splitlines()[-1] == "137"
    assert await sh("mosrun -z sh called -c 'echo $0'") == (0, "called\n")
    assert await sh("mosrun -l sh -c 'yes | head -1'") == (0, "y\n")


async def test_errors_of_mosrun_exit_with_125_to_127(bench: CommandBench) -> None:
    for words, status in (("-3 -h true", 125), ("-9 true", 125), ("no-such-program", 127), ("/", 126), ("-l", 125)):
        ended, said = await sh(f"mosrun {words}")
        assert ended == status, said
        assert said.count("\n") == 1


async def test_without_a_daemon_the_program_just_runs(bench: CommandBench) -> None:
    assert await sh("OPENMOSIX_RUN_DIR=/nonexistent mosrun -c echo ran") == (0, "ran\n")
    status, said = await sh("OPENMOSIX_RUN_DIR=/nonexistent mosrun -3 -c echo ran")
    assert (status, said.splitlines()[1]) == (0, "ran")
    assert said.startswith("mosrun: warning: the program runs at home. No openMosix daemon")


async def test_mpi_ranks_are_unlocked_and_use_tcp_unless_told_otherwise(bench: CommandBench) -> None:
    assert (await rules_of_a_job(bench, "mosrun --mpi"))["lock"] is False
    assert await sh("UCX_TLS=own mosrun --mpi printenv OMPI_MCA_btl UCX_TLS") == (0, "self,tcp\nown\n")


async def test_without_io_uring_only_that_system_call_fails(
    bench: CommandBench, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    (tmp_path / "pages").write_bytes(b"a" * 4096 + b"b" * 4096)
    program = f"""
import ctypes, errno, os
call = ctypes.CDLL(None, use_errno=True).syscall
call.restype, call.argtypes = ctypes.c_long, [ctypes.c_long]
for number in 425, 3:
    print(call(number, -1, 0), errno.errorcode[ctypes.get_errno()])
mmap_arguments = 0, 4096, 1, 2, os.open("{tmp_path}/pages", os.O_RDONLY), 4096
print(ctypes.string_at(call(9, *map(ctypes.c_long, mmap_arguments)), 1), len(os.environ["LD_PRELOAD"].split()))"""
    said = await sh(f"mosrun --no-io-uring mosrun --no-io-uring {sys.executable} -c '{program}'")
    assert said == (0, "-1 ENOSYS\n-1 EBADF\nb'b' 1\n")
    assert (await rules_of_a_job(bench, "mosrun --no-io-uring"))["lock"] is False
    for unusable in (tmp_path / "pages", tmp_path / "a b"):
        status, text = await sh(f"XDG_CACHE_HOME='{unusable}' mosrun --no-io-uring echo ran")
        assert (status, text.count("\n")) == (125, 1)
        assert "Set XDG_CACHE_HOME" in text


async def test_settings_reach_the_program_and_its_children(bench: CommandBench) -> None:
    assert (await rules_of_a_job(bench, "mosrun"))["lock"] is True
    assert (await rules_of_a_job(bench, "mosrun -l -c"))["decay"] == "cpujob"
    own = await rules_of_a_job(bench, "mosrun -n -E")
    assert (own["decay"], own["own_rate"], own["own_interval_s"], own["lock"]) == ("own", 1000, 1, False)
    nested = await rules_of_a_job(bench, "mosrun -L mosrun -k -f")
    assert (nested["lock"], nested["decay"]) == (True, "fast")
    # sh execs cat, which is the second exec after mosrun's own.
    once = await rules_of_a_job(bench, "mosrun -f -e")
    assert once["execonce"] is True or once["decay"] in ("fast", "slow")


async def test_a_named_node_is_used_once_the_program_runs(bench: CommandBench) -> None:
    assert (await rules_of_a_job(bench, "mosrun -2"))["lock"] is True
    process = await asyncio.create_subprocess_exec("mosrun", "-j2-3", "sleep", "600")
    try:
        async with asyncio.timeout(WAIT_S):
            while (process.pid, 2) not in bench.migration.moves:
                await asyncio.sleep(0.01)
    finally:
        process.kill()
        await process.wait()


async def test_a_down_node_is_an_error_unless_forced(bench: CommandBench) -> None:
    status, said = await sh("mosrun -3 echo ran")
    assert status == 125
    assert "Migration Failed: node 3 is down" in said
    warning = "mosrun: warning: the program runs at home: node 3 is down"
    assert await sh("mosrun -3 -F echo ran 2>/dev/null") == (0, "ran\n")
    assert await sh("mosrun -j3,9 -F echo ran") == (0, f"{warning}; node 9 is not in the cluster.\nran\n")


async def test_a_move_that_fails_after_the_exec_is_warned_of(bench: CommandBench) -> None:
    bench.migration.gate.clear()
    pipe = asyncio.subprocess.PIPE
    job = await asyncio.create_subprocess_exec("mosrun", "-0x0002", "cat", stdin=pipe, stderr=pipe)
    assert job.stdin
    assert job.stderr
    async with asyncio.timeout(WAIT_S):
        await bench.migration.started.wait()
        assert children(job.pid) == []
        bench.migration.immovable[job.pid] = "It has a device open."
        bench.migration.gate.set()
        said = await job.stderr.readline()
        await job.communicate(b"")  # also closes its pipes
        assert job.returncode == 0
    assert said == b"mosrun: warning: the job was not moved to node 2 and runs at home: It has a device open.\n"


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("nomig", {"lock": True, "decay": "slow"}), ("runhome", {"lock": True}), ("runon 2", {"lock": True}),
        ("cpujob", {"decay": "cpujob"}), ("iojob", {"decay": "iojob"}), ("nodecay", {"own_rate": 1000}),
        ("slowdecay", {"decay": "slow"}), ("fastdecay", {"decay": "fast"}), ("cpujob -h", {"lock": True}),
    ],
)  # fmt: skip
async def test_scripts(bench: CommandBench, script: str, expected: dict[str, Any]) -> None:
    facts = await rules_of_a_job(bench, script)
    assert {name: facts[name] for name in expected} == expected
    assert await sh(f"{script} sh -c 'exit 3'") == (3, "")
    name = script.split()[0]
    status, said = await sh(name)
    assert status == 125
    assert said.startswith(f"Usage: {name}")


class Moves:
    """A fake of the migration service's verb."""

    def __init__(self) -> None:
        self.asked: list[dict[str, Any]] = []

    async def migrate(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        self.asked.append(args)
        await caller.progress({"phase": "memory", "bytes": 4096})
        if args["pid"] == 5:
            raise MosixError("no-such-process", "gone", 4)
        if args["pid"] == 6:
            raise MosixError("unmovable", "Process #6 is unmovable: mem_lock.", 1)
        if args["pid"] == 7:
            raise MosixError("permission", "process 7 belongs to another user.", 3)
        return {"pid": args["pid"], "from": 1, "to": 2, "frozen_ms": 12.5, "bytes": 4096, "total_ms": 40.0}


async def test_migrate(bench: CommandBench) -> None:
    moves = Moves()
    bench.registry.add("migrate", moves.migrate, "owner")
    for words, to in (
        ("4 2", 2), ("4 0x0002", 2), ("4 10.77.0.2", 2), ("4 home", "home"), ("4 H", "home"), ("4 balance", "balance"),
        ("4 bal", "balance"),
    ):  # fmt: skip
        said = await bench.say(migrate.main, *words.split())
        assert (said.status, said.out, said.err) == (0, "", "")
        assert moves.asked[-1] == {"pid": 4, "to": to}
    said = await bench.say(migrate.main, "4", "2", "--stats")
    assert said.out == "frozen 12.5 ms, 4096 bytes, total 40.0 ms\n"
    said = await bench.say(migrate.main, "--json", "4", "2")
    assert json.loads(said.out)["data"]["frozen_ms"] == 12.5


async def test_migrate_says_how_the_memory_was_copied(bench: CommandBench) -> None:
    async def in_rounds(_caller, _args):
        return {"frozen_ms": 1, "bytes": 2, "total_ms": 3, "rounds": 2, "transfer_ms": 2.0, "stop_and_copy": "why"}

    bench.registry.add("migrate", in_rounds, "owner")
    said = await bench.say(migrate.main, "4", "2", "--stats")
    assert said.out.splitlines()[1:] == ["pre-copy: 2 rounds in 2.0 ms", "stop-and-copy: why"]


async def test_migrate_refusals_are_255(bench: CommandBench) -> None:
    bench.registry.add("migrate", Moves().migrate, "owner")
    for pid, text in (
        ("5", "migrate: No such process (5).\n"),
        ("6", "migrate: Process #6 is unmovable: mem_lock.\n"),
        ("7", "migrate: Permission denied. process 7 belongs to another user.\n"),
    ):
        said = await bench.say(migrate.main, pid, "2")
        assert (said.status, said.out, said.err) == (255, "", text)


async def test_near_misses_name_what_was_meant(bench: CommandBench) -> None:
    for words, meant in (("--wid true", "--wide"), ("-wide true", "--wide"), ("--chekpoint a true", "--checkpoint")):
        said = await bench.say(mosrun.main, *words.split())
        assert said.status == 125
        assert f"; did you mean {meant}?" in said.err
        assert not any(advice in said.err for advice in ("-F", "--node"))
    assert "'simulate' is not a PID; mps" in (await bench.say(migrate.main, "simulate", "2")).err
    assert set(LONG_OPTIONS) == set(re.findall(r"^  (--[a-z-]+)", mosrun.parser().format_help(), re.MULTILINE))


async def test_migrate_usage(bench: CommandBench) -> None:
    for words in ("", "4", "4 2 3", "0 2", "x 2", "4 0", "4 70000", "4 no..host", "4 -1", "4 ''"):
        said = await bench.say(migrate.main, *words.split())
        assert (said.status, said.out) == (1, "Usage: migrate pid {OpenMosix-ID|home|balance}\n"), words
    assert (await bench.say(migrate.main, "--help")).status == 0
    assert (await bench.say(migrate.main, "4", "2", "--nonsense")).status == 2


async def test_migrate_without_a_daemon(bench: CommandBench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OPENMOSIX_RUN_DIR", "/nonexistent")
    said = await bench.say(migrate.main, "4", "2")
    assert said.status == 6
    assert said.err.startswith("migrate: migrate ignored:")


async def test_wide_unlocks_and_counts_the_cluster_until_a_program_is_locked(bench: CommandBench) -> None:
    own = bench.service.nodes.own().cpus
    assert not (await rules_of_a_job(bench, "mosrun --wide"))["lock"]
    assert await sh("mosrun --wide sh -c 'nproc; nomig nproc'") == (0, f"{2 * (own + 2)}\n{own}\n")
    status, said = await sh("mosrun --wide -2 nproc")
    assert (status, "--wide would start the whole cluster's work on one node" in said) == (125, True)


async def test_wide_says_when_it_counts_only_this_node(bench: CommandBench) -> None:
    own = bench.service.nodes.own().cpus
    bench.cluster.others[2] = None
    why = "no other node takes your jobs (see mosctl doctor)"
    assert await sh("mosrun --wide nproc") == (0, f"mosrun: warning: --wide counts only this node: {why}.\n{own}\n")
    _, said = await sh("OPENMOSIX_RUN_DIR=/nonexistent mosrun --wide nproc")
    assert said.startswith("mosrun: warning: --wide counts only this node. No openMosix daemon runs")
    assert said.endswith(f"\n{own}\n")


async def test_wide_preloads_a_library_only_for_a_runtime(bench: CommandBench, tmp_path: Path) -> None:
    (tmp_path / "julia").symlink_to("/bin/sh")
    wide, show = f"PATH={tmp_path}:$PATH mosrun --wide", "-c 'echo $LD_PRELOAD'"
    await sh(f"XDG_CACHE_HOME={tmp_path} {wide} true")
    (library,) = tmp_path.glob("openmosix/*.so")
    for program, preloaded in ("sh", ""), ("julia", library), (f"{tmp_path}/julia", library):
        assert await sh(f"XDG_CACHE_HOME={tmp_path} {wide} {program} {show}") == (0, f"{preloaded}\n")
    status, said = await sh(f"XDG_CACHE_HOME=/dev/null {wide} julia {show}")
    assert (status, "warning: Node.js and Julia may stay at home" in said) == (0, True)


@pytest.mark.parametrize("locale", ["", "LC_CTYPE=C"])
async def test_the_variables_of_python_and_the_locale_are_the_programs_alone(tmp_path: Path, locale: str) -> None:
    """This is the command as set-up has installed it.  It finds no daemon."""
    (tmp_path / "sitecustomize.py").write_text("print('own')")
    given = f"env -i OPENMOSIX_RUN_DIR={tmp_path} PYTHONPATH={tmp_path} {locale}"
    assert await sh(f"{given} {Path(sys.executable).with_name('mosrun')} env") == await sh(f"{given} env")
