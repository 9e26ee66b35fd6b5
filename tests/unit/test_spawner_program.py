"""The committed spawner is the one that its source gives."""

import runpy
import shutil
from pathlib import Path

from migrated.jail.standing import spawner_program

GENERATOR = runpy.run_path(str(Path(__file__).resolve().parents[2] / "packaging/spawner.py"))


def test_the_spawner_is_current() -> None:
    assert GENERATOR["source_digest"]() == spawner_program.SOURCE_SHA256, "run .venv/bin/python packaging/spawner.py"
    if shutil.which("gcc") and GENERATOR["compiler_version"]() == spawner_program.COMPILER_VERSION:
        assert GENERATOR["compile_spawner"]() == spawner_program.PROGRAM
