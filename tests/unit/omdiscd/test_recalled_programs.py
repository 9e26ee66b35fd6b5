"""After a recall, the same user's other runs of the program stay at home."""

import contextlib
import os
import subprocess
import sys

import pytest

from migrated.core.recall import Cause
from omdiscd.io.program_keys import program_key, program_of
from omdiscd.migration.recalls import LONGEST_REST_S, REST_S, RecallOrder, Recalls

WHY = "it was about to map /data/db-shm, which another process uses"


def key(line, uid=1000):
    command, *arguments = line.split()
    return program_key(uid, command, {command}, [word.encode() for word in arguments])


@pytest.mark.parametrize(("apart_s", "rest_s"), [(30.0, 1), (2.0, 8)], ids=["long pipelines", "a loop of commands"])
def test_a_script_rests_longer_only_if_its_moves_do_not_pay(apart_s, rest_s):
    recalls = Recalls()
    for turn in range(4):
        recalls.note(7, 1, RecallOrder("words", 7, Cause.NEXT_COMMAND), turn * apart_s, "script")
    assert recalls.rest(7, 1, 3 * apart_s, "script").details == {"rest_s": rest_s}
    assert recalls.rest(8, 1, 3 * apart_s, "script") == ""


def test_other_runs_stay_for_a_while_and_are_told_why():
    recalls = Recalls()
    recalls.note(7, 1, WHY, 0.0, "writer")
    assert recalls.rest(8, 1, 10.0, "writer") == (
        f"a run of the same program was brought home 10 s ago because {WHY},"
        " so its user's other runs stay for 50 s more"
    )
    assert [recalls.rest(8, 1, 10.0, "other"), recalls.rest(8, 1, 10.0), recalls.rest(8, 1, REST_S, "writer")] == [
        ""
    ] * 3


def test_the_time_doubles_for_each_new_attempt_but_not_for_runs_that_were_away_together():
    recalls, now = Recalls(), 0.0
    for rest_s in (60, 120, 240, 480, 960, 1920, 3600, 3600):
        for pid in range(4):
            recalls.note(pid, 1, WHY, now, "writer")
        assert recalls.rest(8, 1, now + rest_s - 1, "writer")
        now += rest_s
        assert not recalls.rest(8, 1, now, "writer")
    recalls.note(7, 1, WHY, now := now + LONGEST_REST_S, "writer")
    assert not recalls.rest(8, 1, now + REST_S, "writer")


def test_a_worker_that_came_to_open_a_semaphore_does_not_hold_back_its_pool():
    recalls = Recalls()
    recalls.note(7, 1, RecallOrder("it was about to map it", 7, "mapping", "/dev/shm/sem.mp-x"), 0.0, "pool")
    assert recalls.rest(8, 1, 0.1, "pool") == ""


@pytest.mark.parametrize(
    ("one", "other", "is_same"),
    [
        ("ffmpeg -i a", "ffmpeg -i b", True),
        ("python3 a.py 1", "python3 -u -W ignore a.py 2", True),
        ("python3 -X dev a.py", "python3 -X dev b.py", False),
        ("python3 -m a", "python3 -m b", False),
        (f"python3 {'/deep' * 20}/a.py", f"python3 {'/deep' * 20}/b.py", False),
        ("java -cp lib.jar A", "java -cp lib.jar B", False),
    ],
)
def test_the_program_of_an_interpreter_is_its_script(one, other, is_same):
    assert (key(one) == key(other)) is is_same
    assert key(one) != key(one, uid=1001)


def test_spawned_workers_belong_to_the_script_that_spawned_them(tmp_path):
    keys = []
    for name in ("a.py", "b.py"):
        (tmp_path / name).write_text(
            "import multiprocessing as mp, os, sys\n"
            "def work(barrier): os.write(1, b'%d\\n' % os.getpid()); barrier.wait()\n"
            "if __name__ == '__main__':\n"
            "    barrier = mp.get_context('spawn').Barrier(3)\n"
            "    workers = [mp.get_context('spawn').Process(target=work, args=[barrier]) for _ in 'ab']\n"
            "    [one.start() for one in workers], sys.stdin.read(), barrier.wait()\n"
        )
        with subprocess.Popen([sys.executable, tmp_path / name], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as pool:
            keys.append({program_of(int(pool.stdout.readline())) for _ in range(2)})
    assert [len(one) for one in keys] == [1, 1]
    assert keys[0] != keys[1]
    assert all(one.startswith(f"{os.getuid()} ") for one in keys[0])


@pytest.mark.parametrize("wrapper", [[], ["sh", "-c", 'timeout 600 "$@"; true', "sh"]])
def test_siblings_stay_after_a_recall_whatever_their_scripts(wrapper):
    with contextlib.ExitStack() as stack:

        def start(name, **options):
            command = [*wrapper, sys.executable, "-Suc", f"import os; print({name} := os.getpid()); os.read(0, 1)"]
            job = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, **options)
            return int(stack.enter_context(job).stdout.readline())

        first, sibling, stranger = start("a"), start("b"), start("c", start_new_session=True)
        recalls = Recalls()
        recalls.note(first, 1, "it ran slower", 0.0, program_of(first))
        assert not recalls.rest(sibling, 1, 1.0, program_of(sibling))
        recalls.note(first, 1, RecallOrder(WHY, first, "mapping"), 0.0, program_of(first))
        assert WHY in recalls.rest(sibling, 1, 1.0, program_of(sibling))
        assert not recalls.rest(sibling, 1, REST_S, program_of(sibling))
        assert not recalls.rest(stranger, 1, 1.0, program_of(stranger))
