"""A file has the device and inode numbers of home on every node."""

import subprocess
from contextlib import closing

import pytest

from tests.e2e.conftest import PROGRAMS, ask, migrate, start
from tests.e2e.recalls.test_recall import where
from tests.support.capabilities import require

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
FILES = """
mkdir /tmp/ids && cd /tmp/ids && mkdir one two closed && chmod 700 closed
for name in one two; do mount -t tmpfs none $name && mkdir $name/directory && touch -d @123 $name/file; done
touch -d @-456 plain && ln -s /tmp/ids/two/file absolute && ln -s ../ids/one relative && ln -s loop loop
"""
IN_TMP = "plain one two one/file two/file two/directory/ two/.. absolute relative/file loop closed/x plain/ missing"
ELSEWHERE = "/ /../.. /dev/shm /usr /usr/bin/env /bin/sh /dev/null /dev/urandom /dev /proc /proc/self/cwd/ids/one"
PATHS = [*(f"ids/{name}" for name in IN_TMP.split()), *ELSEWHERE.split()]


@pytest.fixture(scope="module")
def programs(shared_cluster):
    """Builds the program in two ways, and makes two file systems whose files have the same inode numbers."""
    require("libc.a")
    node = shared_cluster.nodes[1]
    node.run(["sh", "-ec", FILES])
    for name, options in (("dynamic", []), ("static", ["-static"])):
        built = node.path_of(f"/tmp/ids/{name}")
        subprocess.run(["gcc", "-O1", "-Wall", *options, "-o", built, PROGRAMS / "identities.c"], check=True)
    yield "/tmp/ids"
    node.run(["umount", "--lazy", "/tmp/ids/one", "/tmp/ids/two"])


@pytest.mark.parametrize("linking", ["dynamic", "static"])
def test_every_way_to_ask_gives_the_numbers_of_home(home, programs, linking):
    with closing(start(home, f"{programs}/{linking}", *PATHS, user="om")) as process:
        expected = ask(process, "look").split()
        migrate(home, process, 2)
        assert ask(process, "look").split() == expected
        assert ask(process, "again") == "ready"
        assert ask(process, "look").split() == expected
        assert where(home, process) == 2
        for node in (3, "home"):
            migrate(home, process, node)
            assert ask(process, "look").split() == expected


def test_cp_keeps_to_one_file_system_and_finds_hard_links(home):
    # Its output fills the pipe, so that it moves between the two names of the file.
    script = """
        mkdir -p from/a from/b from/c && cd from && echo data > a/first && ln a/first c/second
        (cd b && seq -f %0200g 200 | xargs touch) && cd ..
        echo ready; exec cp -axv from to
    """
    with closing(start(home, "sh", "-ec", f"mkdir /tmp/ids-copy; cd /tmp/ids-copy; {script}", user="om")) as process:
        home.wait_for(home.path_of("/tmp/ids-copy/to/b").exists, "the copy to begin")
        migrate(home, process, 2)
        assert process.stdout.read().count(b"\n") == 206
        assert process.wait(60) == 0
    assert home.path_of("/tmp/ids-copy/to/c/second").stat().st_nlink == 2
