"""Gives the JVMs of a portable job the option that switches AVX-512 off.

A JVM announces on standard error each variable from which it takes options.  So a wrapper adds the option to the
command line instead.  Scripts find the rest of a JDK by the real path of `java`, so the wrapper lies in a copy of the
JDK that consists of symbolic links, in the user's cache.
"""

import contextlib
import hashlib
import os
import shlex
import shutil
from pathlib import Path
from typing import Final

from moscmd.placement_watch import warn
from moscmd.user_cache import own_cache
from omprotocol.atomic_file import replace_file

_WRAPPER: Final = """#!/bin/bash -p
# Written by mosrun --portable. Of several values the JVM takes the last, and variables come before the command line.
if [[ ${OPENMOSIX_PORTABLE-} && ${JAVA_TOOL_OPTIONS-}${JDK_JAVA_OPTIONS-} != *UseAVX* ]]; then
    set -- -XX:UseAVX=2 "$@"
fi
exec -a java %s "$@"
"""


def wrap_java(command: list[str]) -> None:
    """Put a wrapper before the `java` of PATH, and in place of the command's program if that is a path of `java`."""
    try:
        if wrapper := _wrapper_of("java"):
            os.environ["PATH"] = f"{wrapper.parent}{os.pathsep}{os.environ.get('PATH', os.defpath)}"
        if "/" in command[0] and (wrapper := _wrapper_of(command[0])):
            command[0] = str(wrapper)
    except OSError as error:
        why = f"--portable cannot keep a wrapper in {error.filename}: {error.strerror}"
        warn(f"Java may use AVX-512. {why}. Set XDG_CACHE_HOME to another directory of yours.")


def _wrapper_of(program: str) -> Path | None:
    """A wrapper that is alone in its directory, or None unless the program is a JDK's launcher.  Raises OSError."""
    launcher = Path(os.path.realpath(shutil.which(program) or "/"))
    if launcher.parts[-2:] != ("bin", "java") or not _is_compiled(launcher):  # a version manager's shim, or a wrapper
        return None
    jdk = launcher.parents[1]
    copy = own_cache() / f"jdk-{hashlib.sha256(os.fsencode(jdk)).hexdigest()[:16]}"
    wrapper = copy / ".path/java"
    links = {copy / one.relative_to(jdk): one for one in (*jdk.iterdir(), *launcher.parent.iterdir())}
    del links[copy / "bin"], links[copy / "bin/java"]
    for link, target in (links | {wrapper: copy / "bin/java"}).items():
        link.parent.mkdir(0o755, parents=True, exist_ok=True)
        with contextlib.suppress(FileExistsError):
            link.symlink_to(target)
    text = os.fsencode(_WRAPPER % shlex.quote(str(launcher)))
    if not wrapper.exists() or wrapper.read_bytes() != text:
        replace_file(copy / "bin/java", text, mode=0o755)
    return wrapper


def _is_compiled(program: Path) -> bool:
    with open(program, "rb") as file:
        return file.read(4) == b"\x7fELF"
