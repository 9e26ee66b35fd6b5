"""Makes a virtual node like a machine at which somebody works.

Such a *desk* runs nscd, a display, a session bus and a few hundred idle programs of the ordinary user.  It also has a
processor count of its own.  A bare node reports the machine's, which easily equals that of the whole cluster.
"""

import shutil
import sys
from collections.abc import Collection
from pathlib import Path

from omlab.node import Node
from omlab.node_root import CHECKOUT, ORDINARY_UID, ORDINARY_USER

IDLE_PROGRAMS = 300
_LOG = "/var/log/omlab-desk.log"
_RUNTIME_DIRECTORY = f"/run/user/{ORDINARY_UID}"
_BUS = f"{_RUNTIME_DIRECTORY}/bus"
_SOCKETS = ("/run/nscd/socket", "/tmp/.X11-unix/X0", _BUS)
_SESSION = {
    "DISPLAY": ":0",
    "DBUS_SESSION_BUS_ADDRESS": f"unix:path={_BUS}",
    "XDG_RUNTIME_DIR": _RUNTIME_DIRECTORY,
    "XDG_SESSION_CLASS": "user",
    "XDG_SESSION_TYPE": "x11",
}
_PREPARE = f"""\
mkdir -p /run/nscd /var/cache/nscd
install -d -m 1777 /tmp/.X11-unix
install -d -m 700 -o {ORDINARY_UID} -g {ORDINARY_UID} {_RUNTIME_DIRECTORY}
install -m 666 /dev/null {_LOG}
echo "$0" >/run/online
mount --bind /run/online /sys/devices/system/cpu/online
"""
# Like the programs of a desktop, each has nscd's cache mapped, and some descriptors of its own.  The pipes are
# small, because all nodes share one user's fs.pipe-user-pages-soft, beyond which each new pipe has only two pages.
_IDLE = f"""\
import fcntl, os, pwd, signal
pwd.getpwuid(os.getuid())
for _ in range({IDLE_PROGRAMS}):
    if not os.fork():
        os.setsid()
        os.closerange(1, 3)
        for _ in range(5):
            fcntl.fcntl(os.pipe()[0], fcntl.F_SETPIPE_SZ, 4096)
            os.eventfd(0), os.open("/etc/passwd", os.O_RDONLY)
        signal.pause()
"""


def missing_program() -> str | None:
    """Say which program of a desk this machine lacks, if any."""
    for name in (nscd_command()[0], "Xvfb", "dbus-daemon"):
        if not shutil.which(name):
            return f"a desk needs {Path(name).name} (sh setup/desk.sh installs it)"
    return None


def furnish(processors: dict[Node, list[int]]) -> None:
    """Make desks of these new nodes, each with the processors that it reports.  Blocks; raises RuntimeError."""
    if missing := missing_program():
        raise RuntimeError(missing)
    for node, listed in processors.items():
        node.run(["sh", "-ec", _PREPARE, ",".join(map(str, listed))])
        _start_servers(node)
    for node in processors:
        _wait_for_files(node, _SOCKETS)
        node.run([sys.executable, "-ISc", _IDLE], user=ORDINARY_USER)


def is_desk(node: Node) -> bool:
    """Whether `furnish` has made a desk of the node."""
    return node.path_of(_LOG).exists()


def session_variables(node: Node, user: str | None) -> dict[str, str]:
    """The variables that lead a login of this user to the display and the bus.  A bare node has none."""
    return dict(_SESSION) if user == ORDINARY_USER and is_desk(node) else {}


def nscd_command() -> list[str]:
    """Runs the machine's nscd, or else the one that setup/desk.sh has unpacked."""
    root = Path("/") if Path("/usr/sbin/nscd").exists() else CHECKOUT / "build/desk"
    return [str(root / "usr/sbin/nscd"), "--foreground", f"--config-file={root / 'etc/nscd.conf'}"]


def _start_servers(node: Node) -> None:
    for user, argv in (
        (None, nscd_command()),
        (ORDINARY_USER, ["Xvfb", ":0", "-nolisten", "tcp", "-noreset", "-extension", "GLX"]),
        (ORDINARY_USER, ["dbus-daemon", "--session", "--nofork", f"--address=unix:path={_BUS}"]),
    ):
        node.popen(argv, user=user, stdout=_LOG, stderr=_LOG).close()


def _wait_for_files(node: Node, paths: Collection[str]) -> None:
    try:
        node.wait_for(lambda: all(node.path_of(path).exists() for path in paths), ", ".join(paths))
    except TimeoutError as error:
        raise RuntimeError(f"no desk: {error}\n{node.path_of(_LOG).read_text()}") from None
