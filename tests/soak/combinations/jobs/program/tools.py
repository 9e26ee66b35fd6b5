"""Real programs through which a worker passes an item.  They run in the job's directory."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

_ECHO_C = "int puts(const char *); int main(int count, char **words) { return puts(words[1]) < 0; }"
_ECHO_JAVA = """class Echo { public static void main(String[] words) throws Exception {
    System.exit(new ProcessBuilder("echo", words[0]).inheritIO().start().waitFor()); } }"""
_RUNTIME_C = """#define _GNU_SOURCE
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>
int main(int count, char **words) {
    int code = memfd_create("code", 0);
    char *heap = mmap(0, 1l << 40, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (ftruncate(code, 4096) || usleep(20000) || mprotect(heap, 4096, PROT_READ | PROT_WRITE)) return 1;
    char *seen = mmap(0, 4096, PROT_READ, MAP_SHARED, code, 0);
    strcpy(mmap(0, 4096, PROT_READ | PROT_WRITE, MAP_SHARED, code, 0), words[1]);
    return usleep(20000) || puts(strcpy(heap, seen)) < 0;
}"""
_DIRECT_C = """#define _GNU_SOURCE
#include <poll.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>
int main(void) {
    char byte;
    while (syscall(SYS_poll, &(struct pollfd){0, POLLIN}, 1, -1) == 1 && syscall(SYS_read, 0, &byte, 1) == 1)
        if (syscall(SYS_pwritev2, 1, &(struct iovec){&byte, 1}, 1, -1L, 0, 0) != 1) return 1;
    return syscall(SYS_close, 1);
}"""
_STORE_C = """#include <fcntl.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
int main(int count, char **words) {
    strcpy(mmap(0, 4096, PROT_READ | PROT_WRITE, MAP_SHARED, open("mapped", O_RDWR), 0), words[1]);
    return mkdir("stored", 0700);
}"""
_GIT = "git -C shared/repository -c user.name=worker -c user.email=worker@localhost"


class Tool(NamedTuple):
    script: str
    """For bash.  $1 is the worker's own folder and $2 the item, which it prints."""
    preparation: str = ":"


TOOLS = {
    "sanitizer": Tool('./checked "$2"', f"echo '{_ECHO_C}' | gcc -fsanitize=address,undefined -xc - -o checked"),
    "runtime": Tool('./runtime "$2"', f"echo '{_RUNTIME_C}' | gcc -xc - -o runtime"),
    "direct-calls": Tool('echo "$2" | ./direct', f"echo '{_DIRECT_C}' | gcc -xc - -o direct"),
    "announced-store": Tool(
        """store=$PWD/store; cd "$1"; head -c 4096 /dev/zero > mapped; exec 3< mapped; cat mapped > /dev/null
        "$store" "$2" & until [ -d stored ]; do sleep 0.01; done
        tr -d '\\0' <&3; echo; wait $!; rm -r mapped stored""",
        f"echo '{_STORE_C}' | gcc -xc - -o store",
    ),
    "compiler": Tool(
        """cd "$1"; echo 'int puts(const char *); int main(void) { return puts(ITEM) < 0; }' > item.c
        gcc -O1 -DITEM="\\"$2\\"" -c item.c; gcc item.o -o item; ./item"""
    ),
    "java": Tool('java -XX:TieredStopAtLevel=1 -cp . Echo "$2"', f"echo '{_ECHO_JAVA}' > Echo.java; javac Echo.java"),
    "git": Tool(
        f"""exec 3>> shared/lock; flock 3; echo "$2" >> shared/repository/items
        {_GIT} add items; {_GIT} commit -qm "$2"; {_GIT} fsck --no-dangling; {_GIT} show HEAD:items | tail -n 1""",
        "git init -q shared/repository",
    ),
    "steps": Tool(
        """scratch=$(mktemp -d); trap 'rm -r "$scratch"' EXIT
        { seq 2000; echo "$2"; } | sort | gzip > "$scratch/sorted.gz" & wait $!
        tar -C "$scratch" -cf "$1/new.tar" sorted.gz; flock shared/lock mv "$1/new.tar" "$1/all.tar"
        tar -xOf "$1/all.tar" | zcat | grep -v '^[0-9]*$'"""
    ),
}


def _run(script: str, *arguments: str | bytes | Path) -> bytes:
    return subprocess.check_output(["bash", "-eo", "pipefail", "-c", script, "bash", *arguments])


def passing(tool: Tool, write: Callable[[Path, bytes], object]) -> Callable[[Path, bytes], object]:
    """A task that has `write` note what the tool makes of the item."""
    return lambda own, line: write(own, _run(tool.script, own, line.strip()))


def preparing(tool: Tool) -> Callable[[], object]:
    return lambda: _run(tool.preparation)
