"""`mosctl slurm-config` and `slurm-update` as far as they need no Slurm.  `make slurm` tests them with it."""

import json
import os
from collections.abc import AsyncIterator, Mapping
from pathlib import Path
from typing import Any

import pytest

from moscmd.mosctl import command as mosctl
from moscmd.slurm.files import LARGEST, SlurmSize, withheld
from omdiscd.admin.config_verbs import ConfigVerbs
from omdiscd.configuration.config import Config
from omprotocol.paths import Paths
from tests.support.command_bench import CommandBench, answer_facts, command_bench

HOST = "{cpus = 77, mib = 3}"


@pytest.fixture
async def bench(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[CommandBench]:
    async def large(verb: str, args: Mapping[str, Any]) -> dict[str, Any]:
        return await answer_facts(verb, args) | {"cpus": 77, "tmem": 3 << 20}

    monkeypatch.setenv("PATH", str(tmp_path))  # without this machine's scontrol
    async with command_bench(tmp_path, monkeypatch) as made:
        made.cluster.others[2] = large
        made.registry.add("config.get", ConfigVerbs(Config(), Paths.from_environment(), made.service).get, "anyone")
        yield made


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    (tmp_path / "slurm").mkdir()
    return tmp_path / "slurm"


async def test_without_slurm_it_prints_the_configuration_and_says_what_is_missing(bench: CommandBench) -> None:
    said = await bench.say(mosctl.main, "slurm-config")
    assert (said.status, "\nNodeName=localhost " in said.out, "Install Slurm" in said.err) == (0, True, True)
    assert json.loads((await bench.say(mosctl.main, "--json", "slurm-config")).out)["data"] == {"text": said.out}
    said = await bench.say(mosctl.main, "slurm-update")
    assert (said.status, "Slurm is not set up" in said.err) == (1, True)


async def test_the_scripts_know_the_nodes_that_take_jobs(bench: CommandBench, directory: Path) -> None:
    said = await bench.say(mosctl.main, "slurm-config")
    assert f"\nHealthCheckProgram={directory}/openmosix-update\n" in said.out
    assert os.access(directory / "openmosix-update", os.X_OK)
    assert HOST in (directory / "job_submit.lua").read_text()
    await bench.say(mosctl.main, "lstay")
    await bench.say(mosctl.main, "slurm-config")
    assert HOST not in (directory / "job_submit.lua").read_text()
    assert sorted(os.listdir(directory)) == ["job_submit.lua", "openmosix-update"]


@pytest.mark.usefixtures("directory")
async def test_under_systemd_a_shutdown_kills_the_jobs_last(bench: CommandBench, tmp_path: Path) -> None:
    paths = Paths.from_environment()
    (paths.run_dir.with_name("systemd") / "system").mkdir(parents=True)
    said = await bench.say(mosctl.main, "slurm-config")
    assert (said.status, "Run 'systemctl daemon-reload'" in said.err) == (1, True)
    (tmp_path / "systemctl").symlink_to("/bin/true")
    assert (await bench.say(mosctl.main, "slurm-config")).status == 0
    drop_in = paths.etc_dir.with_name("systemd") / "system/localhost_slurmstepd.scope.d/openmosix.conf"
    assert "\nBefore=openmosix-checkpoints.service slurmctld.service\n" in drop_in.read_text()


@pytest.mark.parametrize("is_known", [True, False])
async def test_only_a_slurm_that_knows_the_time_out_gets_it(
    bench: CommandBench, tmp_path: Path, is_known: bool
) -> None:
    unknown = "NoSuchKey" if is_known else "HealthCheckTimeout"
    (tmp_path / "scontrol").write_text(f'#!/bin/sh\n! /bin/grep -q {unknown} "$SLURM_CONF"\n')
    (tmp_path / "scontrol").chmod(0o755)
    said = await bench.say(mosctl.main, "slurm-config")
    assert said.out.endswith("HealthCheckInterval=20\n" + "HealthCheckTimeout=19\n" * is_known)


async def test_somebody_elses_script_is_kept(bench: CommandBench, directory: Path) -> None:
    (directory / "job_submit.lua").write_text("-- the site's rules\n")
    said = await bench.say(mosctl.main, "slurm-config")
    assert (said.status, "job_submit.lua was not written by mosctl" in said.err) == (1, True)
    assert (directory / "job_submit.lua").read_text() == "-- the site's rules\n"


@pytest.mark.usefixtures("directory")
async def test_an_update_that_does_not_reach_slurm_fails(bench: CommandBench) -> None:
    await bench.say(mosctl.main, "slurm-config")
    said = await bench.say(mosctl.main, "slurm-update")
    assert (said.status, said.out, "Slurm has not been told" in said.err) == (1, "", True)


def test_the_reservation_leaves_the_size_of_the_cluster() -> None:
    assert withheld(SlurmSize(6, 1000)) == (LARGEST.cpus - 6, LARGEST.memory_mib - 1000)
    assert withheld(SlurmSize(10**6, 10**12)) == (1, 1)
