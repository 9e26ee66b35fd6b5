"""The command `omdiscd`: its options, and the choice between the daemon and the steps of a shutdown or a boot."""

import argparse
import contextlib
import gc
import os
import resource
import sys
from collections.abc import Callable, Sequence
from typing import NoReturn

from migrated.linux.core_pattern import NO_DUMP_LIMIT
from omdiscd import __version__
from omdiscd.configuration import config
from omdiscd.io import logs
from omdiscd.io.sd_notify import notify_starting
from omdiscd.lifecycle.reboot import SAVING_S, restart_jobs, save_jobs
from omdiscd.lifecycle.shutdown import evacuate
from omprotocol.durations import in_seconds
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
        return _as_root("--evacuate", evacuate)
    if given.save_jobs is not None:
        return _as_root("--save-jobs", lambda paths: save_jobs(paths, given.save_jobs))
    if given.restart_jobs:
        return _as_root("--restart-jobs", restart_jobs)
    notify_starting()
    # Most of the start-up time.  It must not count against systemd's unscaled time-outs, here or in an evacuation.
    gc.disable()  # imports leave next to no garbage
    from migrated.daemon import zygote
    from migrated.linux.zygote_process import fork_zygote

    _set_limits()
    fork_zygote(zygote.main, keeps_stderr=given.nodaemon)
    from omdiscd.lifecycle.startup import start

    gc.freeze()
    gc.enable()
    return start(given.interface, given.multicast_ttl, finds_map=given.find_map, detaches=not given.nodaemon)


def _as_root(option: str, step: Callable[[Paths], int]) -> int:
    if os.geteuid() != 0:
        sys.stderr.write(f"omdiscd: only root may use {option}\n")
        return EXIT_FAILED
    logs.start_logging(is_background=False)
    return step(Paths.from_environment())


def _set_limits() -> None:
    # A core dump would contain the cluster key, and a shim's the memory of jobs.  The hard limit bounds that of guests.
    _soft, hard = resource.getrlimit(resource.RLIMIT_CORE)
    resource.setrlimit(resource.RLIMIT_CORE, (NO_DUMP_LIMIT if hard else 0, hard))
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
    steps = parser.add_mutually_exclusive_group()
    steps.add_argument(
        "--evacuate",
        action="store_true",
        help="start no daemon: empty this node before a shutdown or sleep, and keep it empty until the next start",
    )
    steps.add_argument(
        "--save-jobs",
        metavar="DURATION",
        nargs="?",
        const=SAVING_S,
        type=_seconds,
        help="start no daemon: save and end the jobs of mosrun --checkpoint, and wait for that, by default up to 300 s",
    )
    steps.add_argument(
        "--restart-jobs", action="store_true", help="start no daemon: restart the jobs that --save-jobs has ended"
    )
    parser.add_argument("--version", action="version", version=f"omdiscd {__version__}")
    return parser


def _interface_list(text: str) -> tuple[str, ...]:
    names = tuple(text.split(","))
    if not all(names) or len(set(names)) != len(names) or len(names) > config.INTERFACES_MAX:
        raise argparse.ArgumentTypeError(f"one to {config.INTERFACES_MAX} different interfaces are expected")
    return names


def _seconds(text: str) -> int:
    seconds = in_seconds(text)
    if not seconds.isdecimal() or not 1 <= int(seconds) <= 86400:
        raise argparse.ArgumentTypeError("1 to 86400 seconds are expected, such as 600 or 10m")
    return int(seconds)


def _ttl(text: str) -> int:
    if not text.isdecimal() or not 1 <= int(text) <= 255:
        raise argparse.ArgumentTypeError("a TTL of 1 to 255 is expected")
    return int(text)


if __name__ == "__main__":
    sys.exit(main())
