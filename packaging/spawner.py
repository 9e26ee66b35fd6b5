"""Compiles migrated/jail/standing/spawner.c into spawner_program.py beside it.  Needs gcc and linux-libc-dev."""

from __future__ import annotations

import hashlib
import subprocess
import tempfile
import textwrap
from pathlib import Path

SOURCE = Path(__file__).resolve().parents[1] / "migrated/jail/standing/spawner.c"
TARGET = SOURCE.with_name("spawner_program.py")
COMPILE = (
    "gcc -Os -std=gnu11 -Wall -Wextra -Werror -ffreestanding -fno-stack-protector -fno-asynchronous-unwind-tables "
    "-fno-strict-aliasing -fno-ident -fcf-protection=none -fno-pie -mno-sse -static -nostdlib -no-pie -s "
    "-Wl,--build-id=none,-z,noseparate-code,-z,noexecstack"
)
_MODULE = '''"""The spawner as a static executable.  Generated from spawner.c by packaging/spawner.py."""

COMPILER_VERSION = "{version}"
SOURCE_SHA256 = "{digest}"
PROGRAM = bytes.fromhex(
{lines}
)
'''


def compiler_version() -> str:
    """The version of the installed gcc."""
    return subprocess.check_output(["gcc", "-dumpfullversion"], text=True, timeout=60).strip()


def source_digest() -> str:
    """Identifies the source, so that a test notices an outdated program without a compiler."""
    return hashlib.sha256(SOURCE.read_bytes()).hexdigest()


def compile_spawner() -> bytes:
    """The executable."""
    with tempfile.TemporaryDirectory() as directory:
        subprocess.run([*COMPILE.split(), SOURCE, "-o", "spawner"], cwd=directory, check=True, timeout=60)
        return Path(directory, "spawner").read_bytes()


if __name__ == "__main__":
    lines = "\n".join(f'    "{line}"' for line in textwrap.wrap(compile_spawner().hex(), 112))
    TARGET.write_text(_MODULE.format(version=compiler_version(), digest=source_digest(), lines=lines))
