"""Like changing_file.py, for the names, links and modes in a small tree.  The job's argument is ignored."""

import os
import random
import subprocess
import sys
import threading
import time
from pathlib import Path

NAMES = ["a", "b", "c", "d", "d/a", "d/b", "e", "e/a"]


def outcome(function, *arguments):
    try:
        return str(function(*arguments))
    except OSError as error:
        return error.strerror


def entries(path):
    """Names with a z are those of the noise."""
    return sorted((one for one in os.scandir(Path(path).parent) if "z" not in one.name), key=lambda one: one.name)


def write(path):
    Path(path).write_text("x" * random.randrange(20))


LOOKS = {
    "list": lambda path: [one.name for one in entries(path)],
    "list-modes": lambda path: [one.stat(follow_symlinks=False).st_mode for one in entries(path)],
    "stat": lambda path: os.lstat(path)[:4],  # mode, inode, device and links
    "read": lambda path: Path(path).read_text(),
    "readlink": os.readlink,
    "access": lambda path: os.access(path, os.R_OK),
}
CHANGES = {
    "write": write,
    "replace": lambda path: (write("z-new"), os.rename("z-new", path)),
    "unlink": os.unlink,
    "mkdir": os.mkdir,
    "rmdir": os.rmdir,
    "rename": lambda path: os.rename(path, random.choice(NAMES)),
    "link": lambda path: os.link(path, random.choice(NAMES), follow_symlinks=False),
    "symlink": lambda path: os.symlink(random.choice("abc"), path),
    "chmod": lambda path: os.chmod(path, random.choice([0o300, 0o700, 0o755])),
}


def answer():
    print("ready", flush=True)
    for look, path in map(str.split, sys.stdin):
        print(outcome(LOOKS[look], path), flush=True)
    print("at home" if "Seccomp:\t0" in Path("/proc/self/status").read_text() else "away")


def ask(turns, noise, command):
    def make_noise():
        while True:
            outcome(eval, noise, {"os": os, "name": random.choice(NAMES)}), time.sleep(0.0002)

    with subprocess.Popen(command, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as job:
        job.stdout.readline(), threading.Thread(target=make_noise, daemon=True).start()
        for _ in range(turns):
            outcome(CHANGES[change := random.choice([*CHANGES])], changed := random.choice(NAMES))
            for path in (changed, random.choice(NAMES)):
                job.stdin.write(f"{(look := random.choice([*LOOKS]))} {path}\n".encode())
                if (got := job.stdout.readline().decode()[:-1]) != (wanted := outcome(LOOKS[look], path)):
                    print(f"{look} {path} after {change} {changed}: {got} instead of {wanted}")
        print(job.communicate()[0].decode(), end="")


answer() if len(sys.argv) == 2 else ask(int(sys.argv[1]), sys.argv[2], sys.argv[3:])
