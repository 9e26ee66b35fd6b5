"""Compiles the freestanding C programs into the Python modules that hold their bytes, so that nodes need no compiler.

Run it after a change to one of the programs. It needs gcc, binutils and linux-libc-dev. In each module it rewrites
COMPILER_VERSION, SOURCE_SHA256, the argument of `bytes.fromhex`, and each hexadecimal NAME_OFFSET, which is the address
of the symbol `name`. To export another entry point, add `NAME_OFFSET = 0x0` to the module.
"""

import hashlib
import re
import subprocess
import tempfile
import textwrap
from dataclasses import dataclass
from pathlib import Path

from migrated.deputy.blob import COMPILE as COMPILE_INJECTED

CHECKOUT = Path(__file__).resolve().parents[1]
COMPILE_EXECUTABLE = (
    "gcc -Os -std=gnu11 -Wall -Wextra -Werror -ffreestanding -fno-stack-protector -fno-asynchronous-unwind-tables "
    "-fno-strict-aliasing -fno-ident -fcf-protection=none -fno-pie -mno-sse -static -nostdlib -no-pie -s "
    "-Wl,--build-id=none,-z,noseparate-code,-z,noexecstack"
)
COMPILE_LIBRARY = (
    "gcc -Os -std=gnu11 -Wall -Wextra -Werror -ffreestanding -fno-stack-protector -fno-ident -fcf-protection=none "
    "-fpic -fno-plt -shared -nostdlib -s -Wl,--build-id=none,-z,noseparate-code,-z,noexecstack,-z,norelro"
)
SMALLEST = "-Oz -fno-jump-tables -fno-move-loop-invariants"


@dataclass(frozen=True)
class Executable:
    """A static executable or a shared library.  The bytes of NAME.c are in NAME_program.py."""

    source: Path
    command: str = COMPILE_EXECUTABLE

    @property
    def module(self) -> Path:
        return self.source.with_name(f"{self.source.stem}_program.py")

    def build(self, directory: Path) -> tuple[bytes, dict[str, int]]:
        """The ELF file, which has no symbols."""
        _run(*self.command.split(), self.source, "-o", directory / "program")
        return (directory / "program").read_bytes(), {}


@dataclass(frozen=True)
class InjectedCode:
    """Code that is copied into a process.  NAME.c is linked by NAME.ld, and its bytes are in NAME.py."""

    source: Path
    room_bytes: int
    options: str = ""

    @property
    def module(self) -> Path:
        return self.source.with_suffix(".py")

    def build(self, directory: Path) -> tuple[bytes, dict[str, int]]:
        """The text section and the address of each symbol.  Raises ValueError if the code does not fit."""
        compiled, linked, text = (directory / name for name in ("code.o", "code.elf", "code.bin"))
        _run(*COMPILE_INJECTED.split(), *self.options.split(), self.source, "-o", compiled)
        _run("ld", "-T", self.source.with_suffix(".ld"), compiled, "-o", linked)
        _run("objcopy", "-O", "binary", "-j", ".text", linked, text)
        if len(code := text.read_bytes()) >= self.room_bytes:
            raise ValueError(f"{self.source} has {len(code)} bytes of code, and must stay below {self.room_bytes}")
        symbols = re.findall(r"^(\w+) \w (\w+)$", _run("nm", linked), re.MULTILINE)
        return code, {name: int(address, 16) for address, name in symbols}


PROGRAMS: tuple[Executable | InjectedCode, ...] = (
    Executable(CHECKOUT / "migrated/jail/standing/spawner.c"),
    Executable(CHECKOUT / "moscmd/no_io_uring.c", COMPILE_LIBRARY),
    InjectedCode(CHECKOUT / "migrated/deputy/blob.c", room_bytes=4000),
    InjectedCode(CHECKOUT / "migrated/inplace/spinner.c", room_bytes=4096),
    InjectedCode(CHECKOUT / "migrated/resources/cputime/amend.c", room_bytes=2900),
    InjectedCode(CHECKOUT / "migrated/resources/identity/translate.c", room_bytes=7168, options=SMALLEST),
    InjectedCode(CHECKOUT / "migrated/resources/pools/semaphores/forward.c", room_bytes=3700),
)


def compiler_version() -> str:
    """The version of the installed gcc."""
    return _run("gcc", "-dumpfullversion").strip()


def source_digest(source: Path) -> str:
    """Identifies a C file with its own headers and linker script, so that a test needs no compiler to see a change."""
    headers = [source.parent / name for name in re.findall(r'^#include "(.+)"', source.read_text(), re.MULTILINE)]
    files = [source, *headers, *source.parent.glob(f"{source.stem}.ld")]
    return hashlib.sha256(b"".join(file.read_bytes() for file in files)).hexdigest()


def module_text(program: Executable | InjectedCode) -> str:
    """Compile the program, and return the text of its module with the new values."""
    with tempfile.TemporaryDirectory() as directory:
        code, symbols = program.build(Path(directory))
    lines = "".join(f'    "{line}"\n' for line in textwrap.wrap(code.hex(), 112))
    text = re.sub(r"bytes\.fromhex\([^)]*\)", f"bytes.fromhex(\n{lines})", program.module.read_text())
    text = re.sub(r"(?m)^COMPILER_VERSION = .*", f'COMPILER_VERSION = "{compiler_version()}"', text)
    text = re.sub(r"(?m)^SOURCE_SHA256 = .*", f'SOURCE_SHA256 = "{source_digest(program.source)}"', text)
    return re.sub(r"(?m)^(\w+)_OFFSET = 0x\w+", lambda old: f"{old[1]}_OFFSET = 0x{symbols[old[1].lower()]:X}", text)


def _run(*command: str | Path) -> str:
    return subprocess.check_output(command, text=True, timeout=60)


if __name__ == "__main__":
    for each in PROGRAMS:
        each.module.write_text(module_text(each))
