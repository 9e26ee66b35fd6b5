"""Identifies the program that a process runs, so that its runs can be told from those of other programs."""

import contextlib
import os
import re
import zlib
from collections.abc import Iterable

from migrated.core.errors import ProcessGone
from migrated.linux.procfs import read_proc
from migrated.probe.status import read_facts, stat_fields
from omprotocol.job_mark import WIDE_VARIABLE
from omprotocol.known_programs import SPAWNED_WORKER, profile_of

_COMMAND_LINE_BYTES = 4096
_LABEL_CHARACTERS = 40
_SPAWN_DEPTH = 3  # a worker, its fork server, and perhaps a pool within a pool
_WRAPPERS_MAX = 3
_TEMPORARY = re.compile(rb"(/var)?/tmp/[^/]+")
_CODE = re.compile(rb"[\s;(]")
_COMPILER_OPTION = re.compile(rb"-[cSE]$|-m.*|-[-f][^=]*|@")  # most values name a file, and differ between runs
_OPERAND_BYTES = 64  # code on the command line often ends in values that differ between runs


def program_names(pid: int, command: str) -> set[str]:
    """Path and file name of the executable, and of the script or Python module that it runs. `command`: its comm."""
    paths = []
    with contextlib.suppress(OSError):  # it has ended
        paths.append(os.readlink(f"/proc/{pid}/exe").removesuffix(" (deleted)"))
        arguments = os.fsdecode(read_proc(pid, "cmdline", _COMMAND_LINE_BYTES)).split("\0")
        # The kernel names a process after its script, cut to 15 bytes; the interpreter may have one option.
        paths += [word for word in arguments[:3] if os.path.basename(word)[:15] == command]
        if profile_of(command).imports_modules and "-m" in arguments[1:3]:
            paths += arguments[arguments.index("-m") + 1 :][:1]
    return {name for path in paths for name in (path, os.path.basename(path))}


def arguments_of(pid: int) -> list[bytes]:
    """The beginning of a process's command line, without the program's name; empty if it has ended."""
    with contextlib.suppress(OSError):
        return read_proc(pid, "cmdline", _COMMAND_LINE_BYTES).split(b"\0")[1:]
    return []


def spawner_arguments(pid: int, arguments: list[bytes]) -> list[bytes]:
    """For a worker that `multiprocessing` or loky has spawned, the arguments of the program it works for; else none."""
    found: list[bytes] = []
    with contextlib.suppress(ProcessGone, OSError):
        for _ in range(_SPAWN_DEPTH):
            if not any(map(SPAWNED_WORKER.search, arguments)):
                break
            pid = stat_fields(pid).ppid
            found = arguments = arguments_of(pid)
    return found


def program_key(
    uid: int, command: str, names: Iterable[str], arguments: Iterable[bytes], spawner: Iterable[bytes] = ()
) -> str:
    """Identifies the runs of one program by one user. `names`, `spawner`: see `program_names`, `spawner_arguments`.

    An interpreter is told apart by a checksum of its first operand, which is its script, module or code. The spawned
    workers of all pools have the same operand, so that of their spawner is added.
    """
    names, operands = sorted(names), b""
    if interpreter := next((name for name in (command, *names) if profile_of(name).is_interpreter), None):
        operands = b"".join(_operand(interpreter, words) for words in (arguments, spawner))
    return " ".join([str(uid), *names, str(zlib.crc32(operands))])


def script_of(name: str, arguments: Iterable[bytes]) -> bytes | None:
    """The script, module or code that the interpreter `name` runs; None for any other program."""
    return _operand(name, arguments) if profile_of(name).is_interpreter else None


def program_label(pid: int) -> str:
    """A process's program as its user would call it: its name, and the script of an interpreter.  Raises OSError."""
    name = read_proc(pid, "comm").removesuffix(b"\n").decode(errors="replace")
    words = read_proc(pid, "cmdline", _COMMAND_LINE_BYTES).split(b"\0")
    files = [os.path.basename(word)[:15].decode(errors="replace") for word in words[:3]]
    if name not in files and profile_of(files[0]).is_interpreter:  # it has named its main thread
        name = files[0]
    arguments = words[1:] if profile_of(name).is_interpreter else []
    script = script_of(name, spawner_arguments(pid, arguments) or arguments)
    if not script or _CODE.search(script):
        return name
    return f"{name} {os.path.basename(script).decode(errors='replace')[-_LABEL_CHARACTERS:]}"


def script_checksum(name: str, arguments: Iterable[bytes]) -> int:
    """A checksum of `script_of`; 0 for a program that is no interpreter."""
    return 0 if (script := script_of(name, arguments)) is None else zlib.crc32(script) or 1


def options_checksum(arguments: Iterable[bytes]) -> int:
    """Identifies a compiler's kind of run, by the options that choose its steps, features and target.  Never 0."""
    options = {option[0] for word in arguments if (option := _COMPILER_OPTION.match(word))}
    return zlib.crc32(b" ".join(sorted(options))) or 1


def program_of(pid: int) -> str:
    """The `program_key` of a process or a deputy; empty if it has ended."""
    try:
        uid, command = os.stat(f"/proc/{pid}").st_uid, read_facts(pid).comm
    except ProcessGone, OSError:
        return ""
    names, arguments = program_names(pid, command), arguments_of(pid)
    return program_key(uid, command, names, arguments, spawner_arguments(pid, arguments)) if names else ""


def siblings_key(pid: int) -> str:
    """Identifies the runs of one executable that one launcher has started, whatever their arguments.  May be empty.

    A launcher may start each through `sh -c` or `timeout`.  The separate jobs of a shell or a server are no siblings.
    """
    with contextlib.suppress(ProcessGone, OSError):  # it or its launcher has ended
        uid, names = os.stat(f"/proc/{pid}").st_uid, sorted(program_names(pid, read_facts(pid).comm))
        for _ in range(_WRAPPERS_MAX + 1):
            stat = stat_fields(pid)
            inner, launcher = arguments_of(pid), read_facts(pid := stat.ppid)
            outer, is_shell = arguments_of(pid), profile_of(launcher.comm).serves_terminal
            passes_arguments_on = 1 < len(inner) < len(outer) and outer[-len(inner) :] == inner
            if not (passes_arguments_on or (is_shell and outer[:1] == [b"-c"])):
                job = stat.pgrp if is_shell else stat.session
                return " ".join([str(uid), *names, f"below {pid} {launcher.start_ticks} {job}"]) if names else ""
    return ""


def _operand(interpreter: str, arguments: Iterable[bytes]) -> bytes:
    words, with_value = iter(arguments), profile_of(interpreter).options_with_value
    for word in words:
        if word in with_value:
            next(words, None)
        elif not word.startswith(b"-") or b"--file=" in word:
            return word[:_OPERAND_BYTES] if _CODE.search(word) else word
    return b""


def arguments_key(arguments: Iterable[bytes]) -> int:
    """A checksum of the arguments that are the same each time: without those that name a temporary file."""
    return zlib.crc32(b"\0".join(word for word in arguments if not _TEMPORARY.fullmatch(word)))


def is_wide(pid: int) -> bool:
    """Whether the process was started below `mosrun --wide`.  False if it has ended."""
    with contextlib.suppress(OSError):
        return f"\0{WIDE_VARIABLE}=".encode() in b"\0" + read_proc(pid, "environ")
    return False


def is_worker_without_semaphores(pid: int, arguments: Iterable[bytes]) -> bool:
    """Whether this is a worker or helper that `multiprocessing` or loky has spawned, and has no semaphore open."""
    if any(map(SPAWNED_WORKER.search, arguments)):
        with contextlib.suppress(OSError), open(f"/proc/{pid}/maps", "rb") as maps:  # it has ended
            return b" /dev/shm/sem." not in maps.read()
    return False
