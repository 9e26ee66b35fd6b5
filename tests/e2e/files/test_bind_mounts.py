"""A directory that home has mounted twice: each of its paths keeps its own parent and its own flags."""

from collections.abc import Iterator

import pytest

from omlab.node import Node
from tests.e2e.conftest import IS_AWAY, PYTHON, ask, migrate, start

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
MOUNTS = """
mkdir -p shared/loop one/lib two/lib read-only; echo one > one/name; echo two > two/name; echo old > shared/file
touch alias; chown -R om .
mount --bind shared one/lib; mount --bind shared two/lib; mount --bind -o ro shared read-only
mount --bind shared one/lib/loop; mount --bind -o ro shared/file alias
"""


@pytest.fixture
def top(home: Node) -> Iterator[str]:
    directory = home.run(["mktemp", "-d"], user="om").stdout.strip()
    home.run(["sh", "-ec", MOUNTS], directory=directory)
    yield directory
    home.run(["umount", "-l", "alias", "one/lib/loop", "read-only", "two/lib", "one/lib"], directory=directory)


def test_a_moved_job_comes_home_before_it_uses_a_second_mount(home: Node, top: str) -> None:
    uses = {
        f"os.listdir('{top}/two/lib/.') and open('../name').read().strip()": "one",
        "sorted(os.listdir('loop'))": "['file', 'loop']",
        f"open('{top}/read-only/file', 'a')": f"[Errno 30] Read-only file system: '{top}/read-only/file'",
        f"os.write(file, b'new'); open('{top}/alias').read().strip()": "new",
    }
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as job:
        ask(job, f"os.chdir('{top}/one/lib'); file = os.open('file', os.O_WRONLY); file")
        for use, result in uses.items():
            migrate(home, job, 2)
            assert ask(job, f"len(os.listdir('{top}')), os.getcwd(), {IS_AWAY}") == str((5, f"{top}/one/lib", True))
            assert ask(job, use) == result
            assert ask(job, f"os.getcwd(), {IS_AWAY}") == str((f"{top}/one/lib", False))
    home.wait_for(lambda: "about to use a second mount" in home.log(), "the reason")


def test_a_job_that_has_both_mounts_open_stays(home: Node, top: str) -> None:
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as job:
        ask(job, f"os.chdir('{top}/one/lib'); other = os.open('{top}/two/lib', os.O_RDONLY); other")
        refused = home.run(["migrate", str(job.pid), "2"], check=False)
        assert refused.returncode
        assert "one directory or file through two mounts" in refused.stderr
        assert "It keeps running where it is. " in refused.stderr
        ask(job, "os.close(other)")
        migrate(home, job, 2)


def test_a_moved_job_sees_each_mount_and_unmount_at_once(home: Node) -> None:
    point = home.run(["mktemp", "-d"], user="om").stdout.strip()
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as job:
        migrate(home, job, 2)
        for _ in range(5):
            assert ask(job, f"os.listdir('{point}')") == "[]"
            home.run(["sh", "-ec", f"mount -t tmpfs none {point}; touch {point}/above"])
            assert ask(job, f"os.listdir('{point}')") == "['above']"
            home.run(["umount", "--lazy", point])
        assert ask(job, IS_AWAY) == "True"


def test_a_mount_that_does_not_propagate_recalls_a_moved_job(home: Node) -> None:
    point = home.run(["mktemp", "-d"], user="om").stdout.strip()
    home.run(["sh", "-ec", f"mount -t tmpfs none {point}; mount --make-private {point}; mkdir {point}/in"])
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as job:
        migrate(home, job, 2)
        home.run(["sh", "-ec", f"mount -t tmpfs none {point}/in; touch {point}/in/new"])
        home.wait_for(lambda: ask(job, IS_AWAY) == "False", "the recall")
        assert ask(job, f"os.listdir('{point}/in')") == "['new']"
    home.run(["umount", "--lazy", "--recursive", point])


def test_a_new_name_in_a_directory_that_cannot_be_listed_is_seen_at_once(home: Node) -> None:
    top = home.run(["mktemp", "-d"]).stdout.strip()
    home.path_of(top).chmod(0o711)
    home.path_of(f"{top}/0").mkdir()
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as job:
        migrate(home, job, 2)
        for number in range(20):
            assert ask(job, exists := f"os.path.exists('{top}/{number}')") == "True"
            home.path_of(f"{top}/{number}").rename(home.path_of(f"{top}/{number + 1}"))
            assert ask(job, exists) == "False"
