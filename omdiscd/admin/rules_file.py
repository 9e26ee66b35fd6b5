"""Stores per-process settings across daemon restarts, in `processes.json` in the state directory.

The file is valid for one boot; a damaged or outdated file is treated as empty.
"""

import logging
from pathlib import Path

import msgspec

from migrated.probe.status import boot_id
from omdiscd.core.admin_process import ProcessIdentity, ProcessRules
from omprotocol.atomic_file import replace_file

log = logging.getLogger(__name__)

FILE_NAME = "processes.json"
RulesByProcess = dict[ProcessIdentity, ProcessRules]


class _Stored(msgspec.Struct):
    boot_id: str
    rules: list[tuple[int, int, ProcessRules]]


def load_rules(state_dir: Path) -> RulesByProcess:
    """Load the rules stored during this boot. Blocks briefly; call it before the event loop runs."""
    path = state_dir / FILE_NAME
    try:
        stored = msgspec.json.decode(path.read_bytes(), type=_Stored)
    except FileNotFoundError:
        return {}
    except (OSError, msgspec.MsgspecError, ValueError) as error:
        log.warning("admin.rules_unreadable", extra={"path": str(path), "error": str(error)})
        return {}
    if stored.boot_id != boot_id():
        return {}
    return {ProcessIdentity(pid, start_ticks): rules for pid, start_ticks, rules in stored.rules}


def save_rules(state_dir: Path, rules: RulesByProcess) -> None:
    """Store the rules atomically. Blocks for one write without a sync. Raises OSError."""
    stored = _Stored(boot_id(), [(*who, one) for who, one in rules.items()])
    replace_file(state_dir / FILE_NAME, msgspec.json.encode(stored), sync=False)
