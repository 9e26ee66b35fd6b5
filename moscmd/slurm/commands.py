"""`mosctl slurm-config` and `mosctl slurm-update`."""

import json
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

from moscmd.command import print_json, printable
from moscmd.mosctl.nproc import home_and_hosts
from moscmd.mosctl.request import QUERY_S
from moscmd.slurm import files
from moscmd.slurm.files import SlurmSize
from omprotocol.atomic_file import replace_file
from omprotocol.control import request
from omprotocol.errors import EXIT_OK, MosixError
from omprotocol.paths import Paths
from omprotocol.processor_count import cpu_count

_MIB = 1 << 20
_COMMAND_S = 25.0
"""Slurm may end a health check sooner.  The next one then repeats its work."""
_TOO_LARGE = "Needs more than the cluster has now. Wait for its other nodes, or submit a smaller job."
_COMMENTS_MAX = 100
_NEW_RESERVATION = ("StartTime=now", "EndTime=2099-12-31", "Users=root", "Flags=LICENSE_ONLY")


class QueueNodes(NamedTuple):
    """The nodes on which new jobs can run.  `is_known` is False if the daemon has not answered."""

    sizes: list[SlurmSize]
    is_known: bool = True

    @property
    def total(self) -> SlurmSize:
        """All together."""
        return files.total_of(self.sizes)


def slurm_config(as_json: bool) -> int:
    """Print slurm.conf.  As root, also write the scripts and drop-ins that it needs.  Raises MosixError."""
    directory = _directory()
    text = files.slurm_conf(directory)
    if _is_accepted(text + files.UPDATE_TIMEOUT):
        text += files.UPDATE_TIMEOUT
    if as_json:
        print_json("slurm-config", {"text": text})
    else:
        print(text, end="", flush=True)
    if not os.access(directory, os.W_OK):
        _say(f"this needs two scripts in {directory}. Install Slurm, and run the command as root to write them.")
        return EXIT_OK
    _write(directory / files.SUBMIT_SCRIPT, files.submit_script(queue_nodes().sizes or [_this_machine()]), 0o644)
    _write(directory / files.UPDATE_SCRIPT, files.update_script(sys.executable), 0o755)
    _say(f"wrote {files.SUBMIT_SCRIPT} and {files.UPDATE_SCRIPT} in {directory}.")
    _write_drop_ins()
    return EXIT_OK


def slurm_update(as_json: bool) -> int:
    """Give Slurm the cluster's present size, and print it.  No running job is affected.  Raises MosixError."""
    directory = _directory()
    if not (directory / files.UPDATE_SCRIPT).exists():
        raise MosixError("not-set-up", "Slurm is not set up for openMosix here: see 'mosctl slurm-config'.")
    nodes = queue_nodes()
    _reserve(files.licences(files.withheld(nodes.total)))
    if nodes.is_known and nodes.sizes:  # otherwise jobs wait, instead of being refused
        _write(directory / files.SUBMIT_SCRIPT, files.submit_script(nodes.sizes), 0o644)
    _comment_on_large_jobs(nodes.total)
    data = {"nodes": len(nodes.sizes), **nodes.total._asdict()}
    if as_json:
        print_json("slurm-update", data)
    else:
        print("nodes: {nodes}, processors: {cpus}, memory: {memory_mib} MiB".format_map(data))
    return EXIT_OK


def queue_nodes() -> QueueNodes:
    """Ask the daemon.  Without it, jobs run on this machine alone."""
    try:
        home, hosts, _why_alone = home_and_hosts(for_caller=False)
        values = request("config.get", timeout_s=QUERY_S)["values"]
    except MosixError as error:
        _say(f"only this machine is counted. {printable(error.message)}")
        return QueueNodes([_this_machine()], is_known=False)
    setting = {one["key"]: json.loads(one["value"]) for one in values}
    if not setting["balancing.automatic"] or setting["balancing.policy"] == "none":
        hosts = []
    rows = hosts if setting["admin.drain"] else [home, *hosts]
    return QueueNodes([SlurmSize(row["cpus"], row["tmem"] // _MIB) for row in rows])


def _directory() -> Path:
    return Paths.from_environment().etc_dir.with_name("slurm")


def _is_accepted(text: str) -> bool:
    """Whether the installed Slurm takes this slurm.conf.  scontrol reads it even to print its version."""
    with tempfile.NamedTemporaryFile("w") as file:
        print(text, file=file, flush=True)
        command = ["scontrol", "--version"]
        try:
            environment = os.environ | {"SLURM_CONF": file.name}
            subprocess.run(command, env=environment, capture_output=True, timeout=_COMMAND_S, check=True)
        except OSError, subprocess.SubprocessError:
            return False
    return True


def _this_machine() -> SlurmSize:
    return SlurmSize(cpu_count(), os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // _MIB)


def _write_drop_ins() -> None:
    """Under systemd, have the queue and its jobs survive a reboot."""
    paths = Paths.from_environment()
    if not (paths.run_dir.with_name("systemd") / "system").is_dir():
        return
    units = paths.etc_dir.with_name("systemd") / "system"
    for unit, text in files.DROP_INS.items():
        _write(units / f"{unit}.d/openmosix.conf", text, 0o644)
    _say(f"wrote drop-ins for {', '.join(files.DROP_INS)} in {units}.")
    _run(["systemctl", "daemon-reload"], "systemd has not read the drop-ins", "Run 'systemctl daemon-reload'.")


def _reserve(licences: str) -> None:
    """Only a change is sent, because Slurm logs each."""
    name, wanted = f"ReservationName={files.RESERVATION}", f"Licenses={licences}"
    reservations = map(str.split, _scontrol("--oneliner", "show", "reservation").splitlines())
    present = next((words for words in reservations if name in words), None)
    if present is None:
        _scontrol("create", name, wanted, *_NEW_RESERVATION)
    elif wanted not in present:
        _scontrol("update", name, wanted)


def _comment_on_large_jobs(total: SlurmSize) -> None:
    """Mark the waiting jobs for which the cluster has become too small.  A comment of the job's user is kept."""
    failure, advice = "The waiting jobs were not checked", "See the log of slurmctld."
    listing = _run(["squeue", "--noheader", "--format=%A %t %W %k"], failure, advice)
    changes = []
    for job, state, cpus, mib, comment in re.findall(
        r"(?m)^(\d+) (\w+) cpus:(\d+)(?:,memory:(\d+))?\S* (.*)$", listing
    ):
        is_too_large = state == "PD" and (int(cpus) > total.cpus or int(mib or 0) > total.memory_mib)
        if comment in (("", "(null)") if is_too_large else (_TOO_LARGE,)):
            changes.append((f"JobId={job}", f"Comment={_TOO_LARGE if is_too_large else ''}"))
    for change in changes[:_COMMENTS_MAX]:
        _run(["scontrol", "update", *change], failure, advice)


def _scontrol(*words: str) -> str:
    advice = "This needs root, and a running slurmctld with the configuration of 'mosctl slurm-config'."
    return _run(["scontrol", *words], "Slurm has not been told the cluster's size", advice)


def _run(command: list[str], failure: str, advice: str) -> str:
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=_COMMAND_S, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        why = str(error)
    else:
        if done.returncode == 0:
            return done.stdout
        why = " ".join((done.stderr or done.stdout).split())
    raise MosixError("slurm-failed", f"{failure}: {why.rstrip('.')}. {advice}")


def _write(path: Path, text: str, mode: int) -> None:
    """Replace a file of ours in one step, if its text differs: slurmctld reads a changed script at any time."""
    try:
        before = path.read_text(errors="replace") if path.exists() else files.MARK
        if files.MARK not in before:
            raise MosixError("file-exists", f"{path} was not written by mosctl. Move it away, and try again.")
        if before != text:
            path.parent.mkdir(parents=True, exist_ok=True)
            replace_file(path, text.encode(), mode)
    except OSError as error:
        raise MosixError("cannot-write", f"{path} cannot be written: {error.strerror}.") from None


def _say(text: str) -> None:
    print(f"mosctl: {text}", file=sys.stderr)
