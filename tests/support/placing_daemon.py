"""An omdiscd that moves no process away, for the tests of placed processes.

A start that was asked for is followed by an ordinary move if the program is recalled or cannot be placed.  A start that
the daemon has chosen is not, and that is the case to test.

If the first argument is a Python script, that runs in place of the daemon's `main`.
"""

import runpy
import sys
from collections.abc import Mapping
from typing import Any

from omdiscd.main import main
from omdiscd.migration.service import Migration
from omprotocol.errors import MosixError

_move = Migration.move


async def _move_only_home(migration: Migration, pid: int, to: Any, *more: Any, **named: Any) -> Mapping[str, Any]:
    if to not in ("home", 0, 1):
        raise MosixError("unmovable", "This daemon only places programs.", 255)
    return await _move(migration, pid, to, *more, **named)


if __name__ == "__main__":
    setattr(Migration, "move", _move_only_home)  # noqa: B010  (mypy forbids the assignment)
    if sys.argv[1].endswith(".py"):
        runpy.run_path(sys.argv.pop(1), run_name="__main__")
    else:
        sys.exit(main())
