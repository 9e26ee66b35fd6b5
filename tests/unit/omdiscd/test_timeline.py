"""The file that labels a job, and the log of stays."""

import shlex

import pytest
from msgspec.structs import replace

from omdiscd.core.job_files import file_of
from omdiscd.core.stay_log import ENDED_MAX, StayLog
from omprotocol.job_stays import FILE_CHARACTERS, JobStay


@pytest.mark.parametrize(
    ("arguments", "file"),
    [
        ("-O2 -c -o parse.o src/parse.c", "src/parse.c"),
        ("-DNAME=a.c -include config.c -MT x.c -MF .deps/a.d -c 'my file.cpp' -o a.s", "my file.cpp"),
        ("--crate-name serde --edition=2021 src/lib.rs --out-dir target/debug.d", "src/lib.rs"),
        ("-o program main.o parse.o -lm", "program"),
        ("-9 --keep disk.img", "disk.img"),
        ("simulate.py --steps 1.5 rate=0.a", "simulate.py"),
        ("--version", ""),
        ("", ""),
        (f"-c {'deep/' * 50}a.c", ("deep/" * 50 + "a.c")[-FILE_CHARACTERS:]),
    ],
)
def test_the_file_of_a_job(arguments: str, file: str) -> None:
    assert file_of([word.encode() for word in shlex.split(arguments)]) == file


def stay(pid: int, ended: float | None = None) -> JobStay:
    return JobStay(pid, 1.0, "placed", 2, 1000, "gcc", ended=ended)


def test_a_reader_gets_each_change_once() -> None:
    log = StayLog()
    for pid in 1, 2, 3:
        log.put(stay(pid))
    first, after, has_more = log.since(0, 2)
    assert (first, has_more) == ([stay(1), stay(2)], True)
    log.put(stay(1, 4.0))
    second, after, has_more = log.since(after, 2)
    assert (second, has_more) == ([stay(3), stay(1, 4.0)], False)
    assert log.since(after, 2) == ([], after, False)
    assert log.lasting == [stay(2), stay(3)]


def test_a_stay_that_ended_with_a_move_does_not_last_until_the_exit() -> None:
    log = StayLog()
    for ended in None, 5.0, 4.0, 90.0, None:
        log.put(stay(1, ended))
    assert (log.since(0, 9)[0], log.lasting) == ([stay(1, 4.0)], [])


def test_a_long_job_outlasts_any_number_of_short_ones() -> None:
    log = StayLog()
    log.put(stay(1))
    for pid in range(2, ENDED_MAX + 12):
        log.put(stay(pid, 2.0))
        log.put(replace(stay(pid, 2.0), cpu_s=0.5))
    kept = log.since(0, 2 * ENDED_MAX)[0]
    assert [one.pid for one in kept] == [1, *range(12, ENDED_MAX + 12)]
