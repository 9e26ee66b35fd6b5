"""The daemon's start: checks, directories, the key, and daemonising.

Errors are detected before the daemon detaches where possible, so that the user sees them.
"""

import logging
import os
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from omdiscd.configuration.boot_map import choose_map, unused_maps
from omdiscd.configuration.openmosix_config import FILE_NAME, read_openmosix_config
from omdiscd.configuration.settings import DaemonSettings, Options, load_config_and_interfaces, load_settings
from omdiscd.io import logs
from omdiscd.io.background import to_background
from omdiscd.io.run_directory import PidFile, make_directory
from omdiscd.lifecycle.after_stop import undo_stop
from omdiscd.lifecycle.serve import serve
from omprotocol import cluster_key
from omprotocol.errors import EXIT_FAILED, MosixError
from omprotocol.paths import Paths

log = logging.getLogger(__name__)


def start(interfaces: tuple[str, ...] | None, multicast_ttl: int | None, *, finds_map: bool, detaches: bool) -> int:
    """Run the daemon until it ends, and return the exit status."""
    options = Options(interfaces, multicast_ttl)
    report: Callable[[str], None] = _report_in_foreground
    try:
        paths = Paths.from_environment()
        warnings = _settle_map(paths, finds_map)
        _warn(warnings)
        load_config_and_interfaces(options, paths)
        for directory in (paths.run_dir, paths.state_dir, paths.etc_dir):
            make_directory(directory)
        _make_missing_key(paths.cluster_key)
        settings = load_settings(options, paths)
        _warn(settings.warnings)
        if detaches:
            PidFile(paths.pid_file).close()  # refuse a second daemon before it detaches
            report = to_background()
        logs.start_logging(is_background=detaches)
        if detaches:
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
        return serve(settings, paths, lambda: _reread(options, paths), report)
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


def _reread(options: Options, paths: Paths) -> DaemonSettings:
    settings = load_settings(options, paths)
    _log_warnings(settings.warnings)
    return settings


def _warn(warnings: Sequence[str]) -> None:
    sys.stderr.writelines(f"omdiscd: {warning}\n" for warning in warnings)


def _log_warnings(warnings: Sequence[str]) -> None:
    for warning in warnings:
        log.warning("config.warning", extra={"text": warning})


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
