"""The oracle of the batches accepts undisturbed results, and none that a fault has changed."""

import signal

import pytest

from tests.soak.combinations.batches.kinds import ITEMS, KINDS, Entry, Files, part_of, states
from tests.soak.combinations.batches.oracle import Exit, Look, Seen, differences

NOTICE = b"openMosix: node 2 is lost.\n"


def rows(last: int = ITEMS, run: int = 1, worker: str = "a") -> bytes:
    return b"".join(f"{worker}-{item:02},{run}\n".encode() for item in range(1, last + 1))


def having(kind: str, path: str, data: bytes) -> Files:
    return {**KINDS[kind].first_files, path: Entry(data)}


def finished(kind: str) -> dict[str, Entry]:
    *_, last = states(KINDS[kind], "a", 1, part_of(KINDS[kind], "a", KINDS[kind].first_files))
    return {**KINDS[kind].first_files, **last}


def killed(files: Files) -> Exit:
    return Exit(137, files, frozenset({signal.SIGKILL}))


def judged(kind: str, files: Files, *looks: Look, before: tuple[Exit, ...] = (), later: Files | None = None) -> str:
    """Worker "a" has ended with status 0 and these files, after the runs `before`."""
    return "\n".join(differences(KINDS[kind], Seen({"a": [*before, Exit(0, files)]}, later or files, looks)))


@pytest.mark.parametrize("kind", KINDS)
def test_each_file_counts_with_its_name_bytes_mode_and_attributes(kind: str) -> None:
    right = finished(kind)
    assert not judged(kind, right)
    assert "too many" in judged(kind, right | {".openmosix-old-1": Entry()})
    for path, entry in right.items():
        assert "missing" in judged(kind, {name: one for name, one in right.items() if name != path})
        assert "mode" in judged(kind, right | {path: entry._replace(mode=entry.mode ^ 0o4)})
        assert "attributes" in judged(kind, right | {path: entry._replace(attributes=(("system.acl", b"1"),))})
        for data in (entry.data[:-1], entry.data * 2, entry.data + NOTICE) if entry.data else ():
            assert judged(kind, right | {path: entry._replace(data=data)})


def test_workers_may_take_turns_but_no_row_is_repeated_lost_or_out_of_order() -> None:
    def wrong(lines: list[bytes]) -> bool:
        files = having("append", "out.csv", b"".join(lines))
        return bool(differences(KINDS["append"], Seen({"a": [Exit(0, files)], "b": [Exit(0, files)]}, files)))

    turns = [
        row for pair in zip(rows().splitlines(True), rows(worker="b").splitlines(True), strict=True) for row in pair
    ]
    assert not wrong(turns)
    assert not wrong(sorted(turns))
    assert wrong(turns[:3] + turns)
    assert wrong(turns[1:])
    assert wrong(turns[::-1])
    assert wrong([*turns[:3], NOTICE, *turns[3:]])


def test_a_shared_file_only_grows() -> None:
    early, late = (having("append", "out.csv", data) for data in (rows(), rows(worker="b") + rows()))
    assert differences(KINDS["append"], Seen({"a": [Exit(0, early)], "b": [Exit(0, late)]}, late))


def test_an_item_that_is_listed_has_its_result() -> None:
    files = finished("list")
    del files["out/a-02"]
    assert "out/a-02 is missing" in judged("list", files)


def test_a_rerun_goes_on_from_what_the_killed_run_has_left() -> None:
    left = {**having("list", "done.txt", b"a-01\n"), "out/a-01": Entry(b"a-01,1\n"), "out/a-02": Entry()}
    anew = {
        path: one._replace(data=one.data and one.data.replace(b",1", b",2")) for path, one in finished("list").items()
    }
    assert not judged("list", anew | {"out/a-01": left["out/a-01"]}, before=(killed(left),))
    assert "run 2" in judged("list", anew, before=(killed(left),))
    assert "run 1" in judged("list", anew, before=(killed(left | {"out/a-01": Entry()}),))


def test_a_dead_job_has_no_effect() -> None:
    first, second = having("checkpoint", "a.out", b"a-03,1\n"), having("checkpoint", "a.out", b"a-16,2\n")
    assert not judged("checkpoint", second, before=(killed(first),))
    emptied = having("checkpoint", "a.out", b"")
    assert "after the last exit" in judged("checkpoint", second, before=(killed(first),), later=emptied)
    before = (killed(having("append", "out.csv", rows(3))),)
    assert not judged("append", having("append", "out.csv", rows(3) + rows(run=2)), before=before)
    assert judged("append", having("append", "out.csv", rows(4) + rows(run=2)), before=before)


def test_a_status_is_not_invented() -> None:
    first, second = having("table", "a.out", rows(3)), having("table", "a.out", rows(run=2))
    assert "status 0" in judged("table", first)
    assert "nothing explains" in judged("table", second, before=(Exit(137, first),))
    assert "nothing explains" in judged("table", second, before=(killed(first)._replace(status=1),))
    assert "status 125" in judged("table", second, before=(Exit(125, first),))
    assert not judged("table", second, before=(Exit(125, having("table", "a.out", b"")),))


@pytest.mark.parametrize(("kind", "path"), [("table", "a.out"), ("append", "out.csv")])
def test_nobody_sees_a_file_go_back(kind: str, path: str) -> None:
    files = having(kind, path, rows())
    assert not judged(kind, files, Look("cp", b""), Look("wc", b"3 file\n"), Look("cp", rows(3)), Look("cp", rows(5)))
    assert judged(kind, files, Look("wc", b"5 file\n"), Look("cp", rows(3)))
    assert judged(kind, files, Look("cp", rows(1)), Look("cp", None))
    assert judged(kind, files, Look("wc", b"17 file\n"))
    assert judged(kind, files, Look("cp", rows(2) + NOTICE))


def test_a_job_may_be_killed_in_any_rewrite_of_its_file() -> None:
    before = (killed(having("checkpoint", "a.out", b"")),)
    last, looks = having("checkpoint", "a.out", b"a-16,2\n"), (Look("cp", b"a-03,1\n"), Look("cp", b"a-01,2\n"))
    assert not judged("checkpoint", last, *looks, before=before)
    assert judged("checkpoint", last, *looks[::-1], before=before)


def test_tail_sees_each_row_once() -> None:
    files = having("append", "out.csv", rows())
    assert not judged("append", files, Look("cp", rows(9)), Look("tail", rows(5)))
    assert judged("append", files, Look("tail", rows(3) + rows()))


def test_only_mosrun_itself_may_write_to_standard_error() -> None:
    seen = Seen({"a": [Exit(0, finished("table"))]}, finished("table"))
    assert not differences(KINDS["table"], seen._replace(messages=["mosrun: warning: the program runs at home"]))
    assert differences(KINDS["table"], seen._replace(messages=[NOTICE.decode()]))
