"""One thread reads what home has written to a large file, while another thread gets the file's new attributes.

The host's kernel shows new attributes to all threads before it has dropped the old pages.  It drops the last page last.
"""

# ruff: noqa: F811 - the fixtures are imported

import pytest

from omlab.node import Node
from tests.e2e.conftest import IS_AWAY, PYTHON
from tests.e2e.files.test_changes_at_home import LAUNCHERS, new_directory
from tests.e2e.placement.test_placed_jobs import USER, home, lab  # noqa: F401
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
WRITES = """
import os, subprocess, sys, time
fd, size, step, news = os.open("file", os.O_CREAT | os.O_WRONLY), (4 << 20) + 1000, int(sys.argv[-3]), sys.argv[-2]
os.write(fd, bytes(size))
with subprocess.Popen(sys.argv[1:], bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as job:
    for n in range(1, 41):
        job.stdout.readline(), time.sleep(0.005)
        size += step
        step < 0 and os.ftruncate(fd, size)
        os.pwrite(fd, bytes([n]), size - 1)
        if news == "pipe":
            job.stdin.write(b"!")
        elif news == "flag":
            os.mkdir(str(n))
        else:
            os.pwrite(fd, bytes([n]), 0)
    print(job.communicate()[0].decode(), end="")
"""
READS = f"""
import os, sys, threading, time
fd, step, news, use = os.open("file", os.O_RDWR), int(sys.argv[1]), sys.argv[2], compile(sys.argv[3], "use", "eval")
size, wrong = os.fstat(fd).st_size, []
has_news = {{
    "pipe": lambda: os.read(0, 1),
    "flag": lambda: os.path.exists(str(n)),
    "first byte": lambda: os.pread(fd, 1, 0)[0] == n,
}}[news]
def other():
    while True:
        eval(use)
threading.Thread(target=other, daemon=True).start()
for n in range(1, 41):
    os.pread(fd, size, 0), print(flush=True)
    while not has_news():
        time.sleep(0.0002)
    size += step
    if os.pread(fd, 1, size - 1) != bytes([n]):
        wrong.append(n)
print(wrong, {IS_AWAY})
"""
GROWS, IS_OVERWRITTEN, SHRINKS = "1", "0", "-1"
LISTS, ASKS = "os.listdir(), os.utime('.')", "os.fstat(fd), time.sleep(0.0001)"
QUICK = [
    ("placed", GROWS, "pipe", LISTS),
    ("moved", IS_OVERWRITTEN, "first byte", ASKS),
    ("moved", SHRINKS, "flag", ASKS),
]


@pytest.mark.parametrize(
    ("how", "step", "news", "use"),
    [
        case if case in QUICK else slow(*case)
        for how in LAUNCHERS
        for step in (GROWS, IS_OVERWRITTEN, SHRINKS)
        for news in ("pipe", "flag", "first byte")
        for case in ((how, step, news, LISTS), (how, step, news, ASKS))
    ],
)
def test_a_read_finds_the_announced_byte(home: Node, how: str, step: str, news: str, use: str) -> None:
    command = ["nomig", PYTHON, "-c", WRITES, *LAUNCHERS[how], PYTHON, "-c", READS, step, news, use]
    output = home.run(command, user=USER, directory=new_directory(home, "/tmp")).stdout
    assert output.startswith("[] " if step == SHRINKS else "[] True")


def test_a_single_thread_stays_away_after_a_cut(home: Node) -> None:
    job = [*LAUNCHERS["moved"], PYTHON, "-c", READS, SHRINKS, "first byte", "time.sleep(99)"]
    ended = home.run(["nomig", PYTHON, "-c", WRITES, *job], user=USER, directory=new_directory(home, "/tmp"))
    assert ended.stdout == "[] True\n"
