"""The command `omdiscd`: its options, and the choice between the daemon and an evacuation."""

from __future__ import annotations

import argparse
import contextlib
import os
import resource
import sys
from collections.abc import Sequence
from typing import NoReturn

from omdiscd import __version__
from omdiscd.configuration import config
from omdiscd.io import logs
from omdiscd.io.sd_notify import notify_starting
from omdiscd.lifecycle.shutdown import evacuate
from omprotocol.errors import EXIT_FAILED
from omprotocol.paths import Paths

PRIORITY = -19
"""The same nice value as the shims. A daemon starved of CPU would be declared dead and would decide late."""
DESCRIPTORS_MAX = 65536
"""The limit of open files; more than all connection limits together."""

_EXAMPLES = """examples:
  omdiscd                 on the interface of the default route, in the background
  omdiscd -n -i eth1      on eth1, in the foreground, log on standard error
"""


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        self.print_usage(sys.stderr)
        self.exit(EXIT_FAILED, f"{self.prog}: {message}\n")


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command; returns its exit status."""
    given = _parser().parse_args(arguments)
    os.umask(0o022)
    if given.evacuate:
        return _evacuate()
    notify_starting()
    # Most of the start-up time.  It must not count against systemd's unscaled time-outs, here or in an evacuation.
    from omdiscd.lifecycle.startup import start

    _set_limits()
    return start(given.interface, given.multicast_ttl, finds_map=given.find_map, detaches=not given.nodaemon)


def _evacuate() -> int:
    if os.geteuid() != 0:
        sys.stderr.write("omdiscd: only root may use --evacuate\n")
        return EXIT_FAILED
    logs.start_logging(is_background=False)
    return evacuate(Paths.from_environment())


def _set_limits() -> None:
    # A core file would contain the cluster key. Keep the hard limit, which bounds what guests can get.
    resource.setrlimit(resource.RLIMIT_CORE, (0, resource.getrlimit(resource.RLIMIT_CORE)[1]))
    _soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, DESCRIPTORS_MAX), hard))
    with contextlib.suppress(PermissionError):
        os.setpriority(os.PRIO_PROCESS, 0, PRIORITY)


def _parser() -> argparse.ArgumentParser:
    parser = _Parser(
        prog="omdiscd",
        description="The openMosix daemon: finds the other nodes and serves this one.",
        epilog=_EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    parser.add_argument(
        "-i",
        "--interface",
        metavar="IF[,IF...]",
        type=_interface_list,
        help="one to six interfaces to use; default: from the configuration or the map, else that of the default route",
    )
    parser.add_argument(
        "-m",
        "--multicast-ttl",
        "--multicast_ttl",
        metavar="TTL",
        type=_ttl,
        help="routers an announcement may pass (1 to 255; 1 stays in the local network)",
    )
    parser.add_argument("-n", "--nodaemon", action="store_true", help="stay in the foreground, log on standard error")
    parser.add_argument(
        "--find-map",
        action="store_true",
        help="number the nodes by /etc/openmosix.map, /etc/mosix.map or /etc/hpc.map if there is one, as at boot",
    )
    parser.add_argument(
        "--evacuate",
        action="store_true",
        help="start no daemon: empty this node before a shutdown or sleep, and keep it empty until the next start",
    )
    parser.add_argument("--version", action="version", version=f"omdiscd {__version__}")
    return parser


def _interface_list(text: str) -> tuple[str, ...]:
    names = tuple(text.split(","))
    if not all(names) or len(set(names)) != len(names) or len(names) > config.INTERFACES_MAX:
        raise argparse.ArgumentTypeError(f"one to {config.INTERFACES_MAX} different interfaces are expected")
    return names


def _ttl(text: str) -> int:
    if not text.isdecimal() or not 1 <= int(text) <= 255:
        raise argparse.ArgumentTypeError("a TTL of 1 to 255 is expected")
    return int(text)


if __name__ == "__main__":
    sys.exit(main())
