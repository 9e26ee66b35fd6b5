"""The command `omdiscd`: options, startup checks and daemonising.

Errors are detected before the daemon detaches where possible, so that the user sees them.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import logging
import os
import resource
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NoReturn

import uvloop

from omdiscd import __version__, config, logs
from omdiscd.after_stop import undo_stop
from omdiscd.boot_map import choose_map, unused_maps
from omdiscd.daemon import Daemon
from omdiscd.io.background import to_background
from omdiscd.io.run_directory import PidFile, make_directory
from omdiscd.io.sd_notify import notify_ready, notify_starting
from omdiscd.membership import AddressChanged
from omdiscd.openmosix_config import FILE_NAME, read_openmosix_config
from omdiscd.settings import Options, Settings, load_config_and_interfaces, load_settings
from omdiscd.shutdown import evacuate
from omprotocol import cluster_key
from omprotocol.errors import EXIT_FAILED, EXIT_OK, MosixError
from omprotocol.paths import Paths

log = logging.getLogger(__name__)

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
    options = Options(given.interface, given.multicast_ttl)
    report: Callable[[str], None] = _report_in_foreground
    try:
        paths = Paths.from_environment()
        warnings = _settle_map(paths, given.find_map)
        _warn(warnings)
        load_config_and_interfaces(options, paths)
        for directory in (paths.run_dir, paths.state_dir, paths.etc_dir):
            make_directory(directory)
        _make_missing_key(paths.cluster_key)
        settings = load_settings(options, paths)
        _warn(settings.warnings)
        if not given.nodaemon:
            PidFile(paths.pid_file).close()  # refuse a second daemon before it detaches
            report = to_background()
        logs.start_logging(is_background=not given.nodaemon)
        if not given.nodaemon:
            _log_warnings([*warnings, *settings.warnings])
        pid_file = PidFile(paths.pid_file)
        undo_stop(paths.state_dir)
    except MosixError as error:
        report(error.message + _static_map_hint(error))
        return EXIT_FAILED
    except OSError as error:
        report(str(error))
        return EXIT_FAILED
    try:
        return _serve(settings, paths, lambda: _reread(options, paths), report)
    finally:
        pid_file.close()


def _settle_map(paths: Paths, finds_map: bool) -> list[str]:
    """Choose the map if `finds_map`, and return warnings about unused maps. Raises MosixError, OSError."""
    if not finds_map:
        return unused_maps(paths.map_file)
    for directory in (paths.run_dir, paths.etc_dir):
        make_directory(directory)
    PidFile(paths.pid_file).close()  # the map of a running daemon is not touched
    return choose_map(paths, read_openmosix_config(paths.etc_dir / FILE_NAME).wants_discovery)


def _reread(options: Options, paths: Paths) -> Settings:
    settings = load_settings(options, paths)
    _log_warnings(settings.warnings)
    return settings


def _warn(warnings: Sequence[str]) -> None:
    sys.stderr.writelines(f"omdiscd: {warning}\n" for warning in warnings)


def _log_warnings(warnings: Sequence[str]) -> None:
    for warning in warnings:
        log.warning("config.warning", extra={"text": warning})


def _evacuate() -> int:
    if os.geteuid() != 0:
        _report_in_foreground("only root may use --evacuate")
        return EXIT_FAILED
    logs.start_logging(is_background=False)
    return evacuate(Paths.from_environment())


def _serve(settings: Settings, paths: Paths, reread: Callable[[], Settings], report: Callable[[str], None]) -> int:
    # A core file would contain the cluster key. Keep the hard limit, which bounds what guests can get.
    resource.setrlimit(resource.RLIMIT_CORE, (0, resource.getrlimit(resource.RLIMIT_CORE)[1]))
    _soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, DESCRIPTORS_MAX), hard))
    with contextlib.suppress(PermissionError):
        os.setpriority(os.PRIO_PROCESS, 0, PRIORITY)

    def ready() -> None:
        report("")
        notify_ready()

    while True:
        try:
            if not _run_once(settings, paths, reread, ready):
                return EXIT_OK
            settings = reread()
        except AddressChanged:
            log.warning("daemon.address_changed")
        except (MosixError, OSError) as error:
            text = error.message if isinstance(error, MosixError) else f"Unable to initialize network: {error}"
            report(text)
            log.error("daemon.failed", extra={"error": text})
            return EXIT_FAILED
        except Exception:
            log.exception("daemon.crashed")
            report("internal error: the system log has the details")
            return EXIT_FAILED


def _run_once(settings: Settings, paths: Paths, reread: Callable[[], Settings], ready: Callable[[], None]) -> bool:
    """Run one `Daemon`; returns True if it is to restart. Known errors are unwrapped from their exception group."""
    daemon = Daemon(settings, paths, reread)
    log.info("daemon.starting", extra={"node": daemon.node.number, "address": daemon.node.address})
    try:
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            return runner.run(daemon.run(ready))
    except ExceptionGroup as group:
        known = group.subgroup((AddressChanged, MosixError, OSError))
        if known is None:
            raise
        raise _first(known) from group


def _first(group: BaseExceptionGroup[Exception]) -> Exception:
    first = group.exceptions[0]
    return _first(first) if isinstance(first, BaseExceptionGroup) else first


def _make_missing_key(path: Path) -> None:
    if os.path.lexists(path):
        return
    cluster_key.make(path)
    sys.stderr.write(
        f"omdiscd: made a new cluster key, {path}. This node is a cluster of its own until all nodes "
        "have the same key: use mosctl invite and mosctl join, or copy the file to the others.\n"
    )


def _static_map_hint(error: MosixError) -> str:
    if error.code != "already-running" or not Paths.from_environment().map_file.exists():
        return ""
    return " It runs by a static map: deactivate that first (setpe -off) to find nodes by discovery."


def _report_in_foreground(error: str) -> None:
    if error:
        sys.stderr.write(f"omdiscd: {error}\n")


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
        help="start no daemon: empty this node before a shutdown, and keep it empty until the next start",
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
