"""Home changes a file just as it has answered the job's first lookup of that file.

The invalidation can then reach the host's kernel before the job has run again and made an inode of the reply.
"""

# ruff: noqa: F811 - the fixtures are imported

import pytest

from omlab.node import Node
from tests.e2e.conftest import IS_AWAY, PYTHON
from tests.e2e.files.test_changes_at_home import LAUNCHERS, new_directory
from tests.e2e.placement.test_placed_jobs import USER, home, lab  # noqa: F401
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
BOTH = """
import contextlib, os, random, subprocess, sys, time
def state(path):
    with contextlib.suppress(FileNotFoundError):
        return (status := os.lstat(path)).st_size, status.st_mode, status.st_mtime_ns
ROUNDS, (*_, make, change, use) = range(1000), sys.argv
"""
CHANGES = f"""{BOTH}
with subprocess.Popen(sys.argv[1:], bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as job:
    for n in ROUNDS:
        os.mkdir(str(n)), eval(make, {{"os": os, "path": (path := f"{{n}}/name")}})
        job.stdin.write(b"\\n"), job.stdout.readline()
        time.sleep(random.random() / 2000), eval(change)
        job.stdin.write(f"{{state(path)}}\\n".encode())
    print(job.communicate()[0].decode(), end="")
"""
LOOKS = f"""{BOTH}
wrong = []
for n in ROUNDS:
    input(), os.stat(str(n)), print(flush=True)
    path = f"{{n}}/name"
    eval(use)
    if input() != str(state(path)):
        wrong.append(n)
print(wrong, {IS_AWAY})
"""
MAKE_AND_CHANGE = {
    "append": ("os.mknod(path)", "open(path, 'ab', 0).write(b'x')"),
    "remove": ("os.mknod(path)", "os.remove(path)"),
    "replace": ("os.mknod(path), os.mknod(path + '~', 0o400)", "os.rename(path + '~', path)"),
    "rmdir": ("os.mkdir(path)", "os.rmdir(path)"),
    "fill": ("os.mkdir(path)", "os.mknod(path + '/inner')"),
}
USES = {"stat": "state(path)", "listing": "os.listdir(str(n))"}
QUICK = [("moved", "append", "stat"), ("placed", "fill", "listing")]


@pytest.mark.parametrize(
    ("how", "change", "use"),
    [
        case if case in QUICK else slow(*case)
        for case in ((how, change, use) for how in LAUNCHERS for change in MAKE_AND_CHANGE for use in USES)
    ],
)
def test_the_job_sees_the_change_once_it_is_announced(home: Node, how: str, change: str, use: str) -> None:
    job = [*LAUNCHERS[how], PYTHON, "-c", LOOKS, *MAKE_AND_CHANGE[change], USES[use]]
    ended = home.run(["nomig", PYTHON, "-c", CHANGES, *job], user=USER, directory=new_directory(home, "/tmp"))
    assert ended.stdout == "[] True\n"
