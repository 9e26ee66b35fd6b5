"""The control groups that systemd delegates to us: one transient scope for the shims, one for the guests.

A scope lives as long as it has a process, whatever becomes of the daemon and however that was started.  Each zygote
asks for its own pair, so it never joins a scope that systemd is about to remove.
Sources: systemd.scope(5), systemd-run(1), https://systemd.io/CGROUP_DELEGATION.
"""

import os
import re
import secrets
import subprocess

from migrated.linux.poll import readable
from omprotocol.timeouts import scaled

GUESTS_SLICE = "openmosix.slice"
_SHIMS_SCOPE = re.compile(r"openmosix-shims-([0-9a-f]+)\.scope")
_START_S = scaled(10.0)
_LAST_REPORT_S = scaled(10)
_PROPERTIES = (
    "Delegate=yes",
    "TasksMax=infinity",
    "MemorySwapMax=0",  # a guest's memory also passes through its shim
    # Units stop in the reverse order: a scope outlives the evacuation and the logins, and the network outlives it.
    "Before=omdiscd.service openmosix.service systemd-user-sessions.service",
    "After=network.target",
)


def has_systemd() -> bool:
    """Whether systemd manages this machine's control groups, by the test of sd_booted(3)."""
    return os.path.isdir("/run/systemd/system")


def new_names() -> tuple[str, str]:
    """Unused names for the shims' scope and for the guests' scope that belongs to it."""
    suffix = secrets.token_hex(4)
    return f"openmosix-shims-{suffix}.scope", f"openmosix-guests-{suffix}.scope"


def guests_scope_of(name: str) -> str | None:
    """The name of the guests' scope that belongs to the shims' scope `name`; None if `name` is not a shims' scope."""
    found = _SHIMS_SCOPE.fullmatch(name)
    return f"openmosix-guests-{found[1]}.scope" if found else None


def start_shims_scope(name: str, slice_name: str) -> subprocess.Popen[bytes]:
    """Have systemd create the shims' scope.  Returns its only process, which exits at end of input.  Raises OSError."""
    # Shims ignore SIGTERM.  They get this long to report to home the guests that were killed before them.
    return _start(name, slice_name, "openMosix shims", f"TimeoutStopSec={_LAST_REPORT_S}")


def start_guests_scope(name: str, shims_scope: str) -> subprocess.Popen[bytes]:
    """Like `start_shims_scope`, for the guests' scope."""
    # A guest that exits on SIGTERM would be reported as a job that has finished.
    return _start(name, GUESTS_SLICE, "openMosix guests", "KillSignal=SIGKILL", f"After={shims_scope}")


def _start(name: str, slice_name: str, description: str, *properties: str) -> subprocess.Popen[bytes]:
    options = [f"--unit={name}", f"--slice={slice_name}", f"--description={description}"]
    options += [f"--property={one}" for one in (*_PROPERTIES, *properties)]
    holder = subprocess.Popen(
        ["systemd-run", "--scope", "--quiet", "--collect", *options, "sh", "-c", "echo; exec cat >/dev/null 2>&1"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )
    assert holder.stdout is not None
    why = "it does not answer"
    while readable([holder.stdout.fileno()], _START_S):
        output = os.read(holder.stdout.fileno(), 4096)
        if output.splitlines()[-1:] == [b""]:
            holder.stdout.close()
            return holder
        if not output:
            break
        why = output.decode(errors="replace").strip()
    holder.kill()
    holder.communicate()
    raise OSError(f"systemd did not create {name}: {why}")
