"""Tells the daemon of the jobs whose host was lost, for its counters.

A shim leaves one file per job in the run directory, so that nothing is missed while the daemon is down.
"""

import contextlib
import logging
import os
import secrets
from pathlib import Path

import msgspec

from omprotocol.atomic_file import replace_file

_log = logging.getLogger(__name__)
_DIRECTORY = "losses"


class LossRecord(msgspec.Struct, frozen=True):
    """A job of user `uid` has lost its host `node`, and was recovered or killed."""

    uid: int
    node: int
    is_recovered: bool


def report_loss(run_dir: Path, loss: LossRecord) -> None:
    """In a shim: leave the record.  A failure is logged."""
    directory, name = run_dir / _DIRECTORY, secrets.token_hex(8)
    try:
        directory.mkdir(mode=0o700, exist_ok=True)
        replace_file(directory / name, msgspec.json.encode(loss), 0o600, sync=False)
    except OSError as error:
        _log.warning("loss.not_counted", extra={"node": loss.node, "why": str(error)})


def take_losses(run_dir: Path) -> list[LossRecord]:
    """In the daemon: read and remove the records."""
    losses, names = [], []
    with contextlib.suppress(FileNotFoundError):
        names = [name for name in os.listdir(run_dir / _DIRECTORY) if not name.startswith(".")]
    for path in (run_dir / _DIRECTORY / name for name in names):
        try:
            text = path.read_bytes()
            path.unlink()
            losses.append(msgspec.json.decode(text, type=LossRecord))
        except (OSError, msgspec.MsgspecError) as error:
            _log.warning("loss.not_counted", extra={"path": str(path), "why": str(error)})
    return losses
