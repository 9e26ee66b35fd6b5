"""The text of the files that set up Slurm.  Sources: slurm.conf(5), and its guides to licences and job submit plugins.

Slurm cannot resize a node without a restart that kills jobs.  A partition's MaxCPUsPerNode can change, but a waiting
job that exceeds it once is held for good.  So the node is larger than any cluster, every job takes licences for its
processors and memory, and a reservation withholds the licences that the cluster does not cover.
"""

import shlex
from collections.abc import Iterable
from importlib.resources import files
from pathlib import Path
from typing import Final, NamedTuple


class SlurmSize(NamedTuple):
    """Processors, and memory in MiB."""

    cpus: int
    memory_mib: int


SUBMIT_SCRIPT, UPDATE_SCRIPT = "job_submit.lua", "openmosix-update"
MARK: Final = "Written by mosctl slurm-config."
"""In every file that may be replaced."""
RESERVATION: Final = "openmosix"
LARGEST: Final = SlurmSize(4096, 64 << 20)
UPDATE_S: Final = 20
UPDATE_TIMEOUT: Final = f"HealthCheckTimeout={UPDATE_S - 1}\n"
"""Slurm 26.05 logs an error unless this is below the interval.  A release that lacks the key does not start with it."""

_DAEMON_DROP_IN: Final = f"""\
# {MARK}
[Unit]
After=omdiscd.service
Before=openmosix-checkpoints.service

[Service]
# Slurm exits if the machine has no address yet. With allow-hotplug, network-online.target does not wait for one.
Restart=on-failure
RestartSec=10
"""
_REGISTER_AGAIN: Final = """\
# slurmctld notices that a reboot has ended a job only when slurmd registers, and not in its own first 20 s.
ExecStartPost=-+systemd-run --collect --on-active=45 --timer-property=AccuracySec=1 systemctl reload slurmd
"""
_JOBS_DROP_IN: Final = f"""\
# {MARK}
[Unit]
# A shutdown must kill the jobs last. If slurmctld sees that, it counts them as failed and does not run them again.
Before=openmosix-checkpoints.service slurmctld.service
"""
DROP_INS: Final = {
    "slurmctld.service": _DAEMON_DROP_IN + _REGISTER_AGAIN,
    "slurmd.service": _DAEMON_DROP_IN,
    "localhost_slurmstepd.scope": _JOBS_DROP_IN,
}
"""By systemd unit.  Slurm 24.11 keeps its jobs in that scope; 22.05 leaves them in slurmd.service."""


def total_of(nodes: list[SlurmSize]) -> SlurmSize:
    """The size of these nodes together."""
    return SlurmSize(sum(one.cpus for one in nodes), sum(one.memory_mib for one in nodes))


def licences(size: SlurmSize) -> str:
    """The size in Slurm's syntax for licences."""
    return f"cpus:{size.cpus},memory:{size.memory_mib}"


def withheld(size: SlurmSize) -> SlurmSize:
    """What to reserve so that `size` is left.  Slurm takes no reservation of 0."""
    return SlurmSize(max(1, LARGEST.cpus - size.cpus), max(1, LARGEST.memory_mib - size.memory_mib))


def slurm_conf(directory: Path) -> str:
    """The paths and the account are those of Debian's packages."""
    return f"""\
# {MARK} Slurm runs on this machine only; openMosix spreads its jobs.
ClusterName=openmosix
SlurmctldHost=localhost
SlurmUser=slurm
StateSaveLocation=/var/lib/slurm/slurmctld
SlurmdSpoolDir=/var/lib/slurm/slurmd
SlurmctldPidFile=/run/slurmctld.pid
SlurmdPidFile=/run/slurmd.pid
SlurmctldLogFile=/var/log/slurm/slurmctld.log
SlurmdLogFile=/var/log/slurm/slurmd.log
JobCompType=jobcomp/filetxt
JobCompLoc=/var/log/slurm/jobs.log
MaxArraySize=10001
ReturnToService=2

# Set no TaskPlugin: a job that is bound to processors of this machine stays here.
ProctrackType=proctrack/linuxproc

# These numbers are upper bounds. Each job takes licences for its processors and its MiB of memory, and the
# reservation "{RESERVATION}" leaves as many as the cluster has at the moment.
SlurmdParameters=config_overrides
NodeName=localhost CPUs={LARGEST.cpus} Sockets=1 CoresPerSocket={LARGEST.cpus} RealMemory={LARGEST.memory_mib}
PartitionName=openmosix Nodes=localhost Default=YES
EnforcePartLimits=ALL
SelectType=select/cons_tres
SelectTypeParameters=CR_Core
Licenses={licences(LARGEST)}
JobSubmitPlugins=lua
SchedulerParameters=bf_licenses,bf_interval=5
HealthCheckProgram={directory / UPDATE_SCRIPT}
HealthCheckInterval={UPDATE_S}
"""


def submit_script(nodes: Iterable[SlurmSize]) -> str:
    """The job submit plugin, for a cluster with nodes of these sizes."""
    nodes = list(nodes)
    head = f"""\
-- {MARK} Changes are lost.
local RESERVATION = "{RESERVATION}"
local NODES = {{{", ".join(map(_lua_table, sorted(set(nodes))))}}}
local CLUSTER = {_lua_table(total_of(nodes))}

"""
    return head + files(__package__).joinpath(SUBMIT_SCRIPT).read_text()


def _lua_table(size: SlurmSize) -> str:
    return f"{{cpus = {size.cpus}, mib = {size.memory_mib}}}"


def update_script(python: str) -> str:
    """The health check, which Slurm runs without arguments and without a PATH."""
    return f"""\
#!/bin/sh
# {MARK}
export PATH=/usr/local/bin:/usr/bin:/bin
exec {shlex.quote(python)} -P -m moscmd.mosctl slurm-update
"""
