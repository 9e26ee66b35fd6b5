"""The checks of this machine: kernel, devices, CRIU, cgroups, key, configuration, and what it cannot do.

They need no daemon: where none runs, `mosctl doctor` runs this module, which prints the findings as JSON. Changes
nothing, and blocks on files, the name service and one `criu --version`.
"""

import contextlib
import os
import sys
from collections.abc import Callable
from pathlib import Path

import msgspec

from migrated.clusterfs.entry_link import unlisted_mount_point
from migrated.core.compatibility import dotted
from migrated.core.errors import ProcessGone
from migrated.criu.locate import MINIMUM_VERSION, find_criu
from migrated.linux import kernel_features
from migrated.mfs.client.file_cache import has_no_room
from migrated.mfs.mount_point import mounted_here
from migrated.probe.maps import read_status
from migrated.ptrace.freezer import hierarchies
from omdiscd.configuration.settings import DaemonSettings, Options, load_settings
from omdiscd.doctor.abilities import check_abilities
from omdiscd.doctor.finding import Finding, judged
from omprotocol import cluster_key
from omprotocol.errors import MosixError
from omprotocol.paths import Paths

_KEY_ERRORS = ("no-key", "bad-key")
_FUSE_TIMEOUTS = ("default_request_timeout", "max_request_timeout")


def check_machine(
    paths: Paths, read: Callable[[], DaemonSettings], in_force: DaemonSettings | None = None
) -> list[Finding]:
    """Check this machine. `read` returns the settings on disk; `in_force` are those of the running daemon, if any."""
    return [
        *_kernel(),
        _criu(),
        _cgroups(),
        _key(paths),
        *_configuration(read, in_force),
        *_plain_mount(paths),
        *_file_cache(paths),
        *check_abilities(paths),
    ]


def _kernel() -> list[Finding]:
    system, problems = os.uname(), kernel_features.problems()
    if system.machine != "x86_64":
        problems.append(f"processes migrate on x86-64 only, and this machine is {system.machine}; use another")
    devices = [problem for problem in problems if problem.startswith("/dev/")]
    problems += fuse_timeouts(Path("/proc/sys/fs/fuse")) + inherited_filter()
    return [
        *judged("kernel", [problem for problem in problems if problem not in devices], f"Linux {system.release}"),
        *judged("devices", devices, "/dev/fuse, /dev/net/tun"),
    ]


def inherited_filter() -> list[str]:
    """A problem if the first process has a seccomp filter, which all others inherit."""
    with contextlib.suppress(ProcessGone, PermissionError):  # /proc hides it from this user
        if read_status(1).get("Seccomp", "0") != "0":
            return [
                "every process here has a seccomp filter, as in a container or under WSL2's networkingMode=mirrored, "
                "so this machine cannot take part; use a virtual machine with a bridged network"
            ]
    return []


def fuse_timeouts(sysctls: Path) -> list[str]:
    """One problem for each FUSE request time-out that is set in the directory `sysctls`. Older kernels have none."""
    values = {name: int((sysctls / name).read_text()) for name in _FUSE_TIMEOUTS if (sysctls / name).exists()}
    return [
        f"fs.fuse.{name} is {seconds}, so a guest loses its files for good if it waits {seconds} s for a lock or for "
        f"its home; run `sysctl fs.fuse.{name}=0`, and correct /etc/sysctl.d"
        for name, seconds in values.items()
        if seconds
    ]


def _criu() -> Finding:
    try:
        criu = find_criu.__wrapped__()  # not the daemon's cached answer
    except MosixError as error:
        cure = f"install CRIU {dotted(MINIMUM_VERSION)} or later, or reinstall openMosix, which brings its own"
        return Finding("criu", "failed", f"{error.message.rstrip('.')}; {cure}")
    return Finding("criu", "ok", f"{dotted(criu.version)} at {criu.binary}")


def _cgroups() -> Finding:
    mounted = hierarchies()
    for root, is_v2 in mounted:
        if not os.statvfs(root).f_flag & os.ST_RDONLY:
            return Finding("cgroups", "ok", f"{'version 2' if is_v2 else 'the freezer of version 1'} at {root}")
    if mounted:
        why = f"{mounted[0][0]} is read-only, so no process can be frozen; remount it, or give the container its own"
    else:
        why = "no cgroup freezer is mounted; run `mount -t cgroup2 none /sys/fs/cgroup`"
    return Finding("cgroups", "failed", why)


def _key(paths: Paths) -> Finding:
    path = paths.cluster_key
    if os.geteuid() != 0 and path.exists() and not os.access(path, os.R_OK):
        return Finding("key", "skipped", f"only root can read {path}")
    try:
        return Finding("key", "ok", f"fingerprint {cluster_key.fingerprint(cluster_key.load(path))}")
    except MosixError as error:
        if error.code == "no-key":
            return Finding("key", "failed", f"{path} is missing; run `mosctl join`, or `mosctl key init`")
        cure = "" if any(cause.advice for cause in error.causes) else " Cure: remove it, then run `mosctl join`"
        return Finding("key", "failed", error.message + cure)


def _plain_mount(paths: Paths) -> list[Finding]:
    if (path := mounted_here(paths.run_dir)) in (None, str(unlisted_mount_point(paths.run_dir))):
        return []
    why = (
        f"{path} is a plain mount, so a program that walks / reaches all nodes; exclude it from backups and restores. "
        "Unless [mfs] plain_mount is set, the daemon's log gives the cause"
    )
    return [Finding("mfs", "skipped", why)]


def _file_cache(paths: Paths) -> list[Finding]:
    with contextlib.suppress(FileNotFoundError, PermissionError):  # no daemon has run, or the caller is not root
        if paths.control_socket.exists() and has_no_room(paths):
            why = f"[mfs] cache_mib is 0, or {paths.state_dir} has less than 1 GiB free"
            return [Finding("mfs", "skipped", f"each guest fetches its own copy of large files, because {why}")]
    return []


def _configuration(read: Callable[[], DaemonSettings], in_force: DaemonSettings | None) -> list[Finding]:
    try:
        settings = read()
    except MosixError as error:  # the key is read last, and has a check of its own
        return judged("configuration", [] if error.code in _KEY_ERRORS else [error.message], "the files are valid")
    failures = list(settings.warnings)
    if in_force is not None and settings != in_force:
        failures.append(
            "the key, map or configuration has changed since omdiscd read it; run `systemctl reload omdiscd`"
        )
    return judged("configuration", failures, f"the files are valid; interface {', '.join(settings.interfaces)}")


def main() -> None:
    """Print the findings for a machine without a daemon."""
    paths = Paths.from_environment()
    sys.stdout.buffer.write(msgspec.json.encode(check_machine(paths, lambda: load_settings(Options(), paths))))


if __name__ == "__main__":
    main()
