"""A process at home changes a file in the moment in which home answers the job's request about that file.

The invalidation can then reach the host's kernel before that has taken the reply.  And the file server can take the
change for the job's own.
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
def run(step):
    with contextlib.suppress(FileNotFoundError):
        return eval(step, globals() | {"path": f"{n}/name", "other": f"{n}/other"})
def state():
    found = run("os.lstat(path)"), run("os.lstat(other)")
    return str([one and (one.st_size, one.st_mode, one.st_nlink, one.st_mtime_ns, one.st_ctime_ns) for one in found])
*_, make, change, before, use = sys.argv
"""
CHANGES = f"""{BOTH}
with subprocess.Popen(sys.argv[1:], bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as job:
    until = time.monotonic() + 15
    for n in range(1000):
        if n > 100 and time.monotonic() > until:
            break
        os.mkdir(str(n)), run(make)
        job.stdin.write(b"\\n"), job.stdout.readline()
        time.sleep(random.random() / 2000), run(change)
        job.stdout.readline(), job.stdin.write(state().encode() + b"\\n")
    print(job.communicate()[0].decode(), end="")
"""
LOOKS = f"""{BOTH}
wrong = []
for n, _ in enumerate(sys.stdin):
    os.stat(str(n)), run(before), print(flush=True)
    run(use), print(flush=True)
    if input() != state():
        wrong.append(n)
print(wrong, {IS_AWAY})
"""
REMOVES = """
import os, random, subprocess, sys, time
with subprocess.Popen(sys.argv[1:], bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as job:
    for batch in range(8):
        for name in (names := [f"{batch}.{n}" for n in range(100)]):
            os.mkdir(name)
        job.stdin.write(" ".join(names).encode() + b"\\n"), job.stdout.readline()
        for name in names:
            job.stdin.write(b"\\n"), job.stdout.readline()
            time.sleep(random.random() / 2000), os.rmdir(name), job.stdin.write(b"\\n")
    print(job.communicate()[0].decode(), end="")
"""
RENEWS = f"""
import os, sys, time
wrong = []
for names in map(str.split, sys.stdin):
    list(map(os.stat, names)), time.sleep(1.1), print(flush=True)  # now each name needs a new lookup
    for name in names:
        input(), print(flush=True), os.path.exists(name), input()
        if os.path.exists(name):
            wrong.append(name)
print(wrong, {IS_AWAY})
"""
MAKE_AND_CHANGE = {
    "extend": ("os.mknod(path)", "os.truncate(path, 9)"),
    "remove": ("os.mknod(path)", "os.remove(path)"),
    "replace": ("os.mknod(path), os.mknod(path + '~', 0o400)", "os.rename(path + '~', path)"),
    "link": ("os.mknod(path)", "os.link(path, f'{n}.link')"),
    "label": ("os.mknod(path)", "os.setxattr(path, 'user.label', b'x')"),
    "rmdir": ("os.mkdir(path)", "os.rmdir(path)"),
    "fill": ("os.mkdir(path)", "os.mknod(path + '/inner')"),
}
BEFORE_AND_USE = {
    "stat": ("0", "os.lstat(path)"),
    "listing": ("0", "os.listdir(str(n))"),
    "chmod": ("os.lstat(path)", "os.chmod(path, 0o700)"),
    "rename": ("os.lstat(path)", "os.rename(path, other)"),
}
QUICK = [
    ("moved", "extend", "stat"),
    ("placed", "fill", "listing"),
    ("moved", "remove", "chmod"),
    ("placed", "link", "chmod"),
    ("placed", "replace", "rename"),
]


@pytest.mark.parametrize(
    ("how", "change", "use"),
    [
        case if case in QUICK else slow(*case)
        for case in ((how, change, use) for how in LAUNCHERS for change in MAKE_AND_CHANGE for use in BEFORE_AND_USE)
    ],
)
def test_the_job_sees_the_change_once_it_is_announced(home: Node, how: str, change: str, use: str) -> None:
    job = [*LAUNCHERS[how], PYTHON, "-c", LOOKS, *MAKE_AND_CHANGE[change], *BEFORE_AND_USE[use]]
    ended = home.run(["nomig", PYTHON, "-c", CHANGES, *job], user=USER, directory=new_directory(home, "/tmp"))
    assert ended.stdout == "[] True\n"


@pytest.mark.parametrize("how", ["moved", slow("placed")])
def test_so_does_a_job_whose_kernel_renews_the_name(home: Node, how: str) -> None:
    command = ["nomig", PYTHON, "-c", REMOVES, *LAUNCHERS[how], PYTHON, "-c", RENEWS]
    assert home.run(command, user=USER, directory=new_directory(home, "/tmp")).stdout == "[] True\n"
