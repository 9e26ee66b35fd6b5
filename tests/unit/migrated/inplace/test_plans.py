"""The pure parts of a restore in place: memory layout, descriptors, duplicate signals, malformed messages."""

import os
import struct

import pytest

from migrated.deputy import blob
from migrated.deputy.channel import parse_signal
from migrated.deputy.pending_signals import PendingFilter
from migrated.inplace.address_space_diff import Grow, Map, Protect, Unmap, layout_reasons, layout_steps, sharing_reasons
from migrated.inplace.fd_diff import follow_renames, plan_descriptors
from migrated.inplace.restore_state import armed
from migrated.probe.maps import SHARED_ANONYMOUS, Mapping, parse_mappings, without
from migrated.ptrace.process_state import OpenFile

P = 4096


def anonymous(first: int, last: int, flags: str = "rw-p", name: str = "") -> Mapping:
    return Mapping(first * P, last * P, flags, 0, 0, name)


def mapped(first: int, last: int, path: str, page: int = 0, flags: str = "r--p") -> Mapping:
    return Mapping(first * P, last * P, flags, page * P, 7, path)


def test_equal_layouts_need_nothing() -> None:
    both = [anonymous(1, 3), mapped(4, 6, "/lib/x", 2)]
    assert layout_steps(both, both) == []


def test_every_kind_of_difference() -> None:
    home = [anonymous(1, 5), mapped(8, 10, "/lib/x"), anonymous(90, 99, name="[stack]")]
    body = [
        anonymous(1, 2),
        anonymous(2, 3, "r--p"),
        anonymous(6, 7),
        mapped(8, 9, "/lib/x"),
        mapped(9, 10, "/lib/y", 5),
        anonymous(80, 99, name="[stack]"),
    ]
    assert layout_steps(home, body) == [
        Unmap(3 * P, 5 * P),
        Protect(2 * P, 3 * P, 1),
        Map(6 * P, 7 * P, 3, "", 0, False),
        Map(9 * P, 10 * P, 1, "/lib/y", 5 * P, False),
        Grow(80 * P, 90 * P),
    ]


def test_a_mapping_that_has_grown_stays_one() -> None:
    home = [mapped(2, 4, "/x", flags="rw-s"), anonymous(5, 6), anonymous(21, 23), anonymous(23, 24, "r--p")]
    body = [mapped(2, 8, "/x", flags="rw-s"), mapped(8, 9, "/x", 6), anonymous(20, 25)]
    assert layout_steps(home, body) == [
        Map(2 * P, 8 * P, 3, "/x", 0, True),
        Map(8 * P, 9 * P, 1, "/x", 6 * P, False),
        Map(20 * P, 25 * P, 3, "", 0, False),
    ]


def test_the_file_system_may_number_its_files_otherwise() -> None:
    home, body = mapped(1, 3, "/lib/x", 1), Mapping(P, 3 * P, "r--p", P, 99, "/lib/x")
    assert layout_steps([home], [body]) == []


def test_an_impossible_layout_is_reported() -> None:
    vdso = anonymous(50, 52, "r-xp", "[vdso]")
    assert layout_reasons([vdso], [vdso, anonymous(1, 2)]) == []
    assert layout_reasons([], [mapped(1, 2, "/memfd:x (deleted)", flags="rw-s")])[0].code == "new-shared-memory"
    assert layout_reasons([], [mapped(1, 2, "/tmp/x (deleted)")])


def test_memory_shared_within_a_tree() -> None:
    def shared(first: int, inode: int) -> Mapping:
        return Mapping(first * P, first * P + P, "rw-s", 0, inode, SHARED_ANONYMOUS)

    home, body = [shared(1, 7)], [shared(1, 90)]
    assert layout_steps(home, body) == []
    assert sharing_reasons([(home, body), (home, body)]) == []
    assert sharing_reasons([(home, [*body, shared(5, 91)]), (home, body)]) == []
    assert layout_steps(home, [*body, shared(5, 91)]) == [Map(5 * P, 6 * P, 3, "", 0, True)]
    assert sharing_reasons([(home, [*body, shared(5, 91)]), (home, [*body, shared(5, 91)])])
    assert sharing_reasons([(home, body), (home, [shared(1, 92)])])


def test_ranges_are_cut_out_of_mappings() -> None:
    assert without([mapped(1, 6, "/x", 10)], (2 * P, 3 * P)) == [mapped(1, 2, "/x", 10), mapped(3, 6, "/x", 12)]


def test_paths_with_spaces() -> None:
    (found,) = parse_mappings("1000-2000 r--s 00003000 08:01 42    /a b/c (deleted)\n")
    assert (found.name, found.offset, found.protection, found.is_shared) == ("/a b/c (deleted)", 0x3000, 1, True)


def entry(fd: int, link: str, kind: str = "file", offset: int = 0, twin: int | None = None) -> OpenFile:
    return OpenFile(fd, link, kind, os.O_RDWR, offset, fd if twin is None else twin, [])


def test_descriptors_that_stayed_opened_closed_and_copied() -> None:
    home = [entry(0, "pipe:[1]", "pipe"), entry(3, "/a"), entry(4, "/b")]
    body = [
        entry(0, "pipe:[9]", "pipe"),
        entry(3, "/a", offset=7),
        entry(5, "/c"),
        entry(6, "/c", twin=5),
        entry(7, "pipe:[9]", "pipe", twin=0),
    ]
    plan = plan_descriptors(home, body)
    assert plan.reasons == []
    assert (plan.closes, [o.fd for o in plan.opens], plan.twins) == ([4], [5], [(5, 6), (0, 7)])
    assert [(o.fd, o.offset) for o in plan.seeks] == [(3, 7)]


def test_a_pipe_created_while_away_is_reported() -> None:
    assert plan_descriptors([], [entry(3, "pipe:[5]", "pipe")]).reasons
    assert plan_descriptors([entry(0, "pipe:[1]", "pipe")], [entry(0, "socket:[5]", "socket")]).reasons


def test_relays_are_matched_by_link_when_links_are_given() -> None:
    home, body = [entry(0, "pipe:[1]", "pipe")], [entry(4, "pipe:[9]", "pipe")]
    plan = plan_descriptors(home, body, {"pipe:[9]": 0})
    assert (plan.reasons, plan.copies, plan.closes) == ([], [(0, 4)], [0])
    assert plan_descriptors(home, [entry(0, "pipe:[8]", "pipe")], {"pipe:[9]": 0}).reasons


def test_a_copy_of_a_deleted_file_is_not_the_original() -> None:
    home, body = entry(3, "/tmp/x (deleted)"), entry(3, "/tmp/x (deleted)")
    assert plan_descriptors([home], [body]).reasons == []
    body.inode = 8
    assert plan_descriptors([home], [body]).reasons == ["it opened /tmp/x (deleted) while away"]


def test_an_interval_timer_whose_signal_is_pending_goes_on() -> None:
    assert armed(struct.pack("4q", 0, 20, 0, 7)) == struct.pack("4q", 0, 20, 0, 7)
    assert armed(struct.pack("4q", 0, 20, 0, 0)) == struct.pack("4q", 0, 20, 0, 20)


def test_a_directory_offset_is_kept() -> None:
    home = [entry(5, "/d", "directory", offset=0)]
    plan = plan_descriptors(home, [entry(5, "/d", "directory", offset=77)])
    assert [(seek.fd, seek.offset) for seek in plan.seeks] == [(5, 77)]


@pytest.mark.parametrize(
    ("then", "now", "kind", "is_set"),
    [(5, 9, 1, True), (9, 5, 1, True), (10**9, 5, 1, False), (10**9, 5, 0, True)],
    ids=["given", "taken", "taken too often to do so again", "no semaphore"],
)
def test_eventfds_are_updated_or_created(then: int, now: int, kind: int, is_set: bool) -> None:
    home, body = entry(3, "anon_inode:[eventfd]", "anonymous"), entry(3, "anon_inode:[eventfd]", "anonymous")
    for file, value in ((home, then), (body, now)):
        file.details = [f"eventfd-count: {value:x}", f"eventfd-semaphore: {kind}"]
    plan = plan_descriptors([home], [body])
    assert (plan.events, plan.opens) == (([body], []) if is_set else ([], [body]))


@pytest.mark.parametrize(
    ("inode_at_home", "followed"),
    [(None, True), (8, True), (7, False)],
    ids=["the old name is gone", "another file has it", "the file has both names"],
)
def test_a_file_renamed_at_home_is_the_same_file(inode_at_home: int | None, followed: bool) -> None:
    home, body = [entry(3, "/new", "file")], [entry(3, "/old", "file"), entry(4, "/else", "file")]
    for file in (*home, *body):
        file.inode = 7
    follow_renames(home, body, lambda path: inode_at_home)
    assert [file.link for file in body] == ["/new" if followed else "/old", "/else"]
    body[0].inode, body[0].link = 9, "/old"
    follow_renames(home, body, lambda path: None)
    assert body[0].link == "/old"


def test_a_signal_in_the_image_is_not_delivered_twice() -> None:
    given = PendingFilter([10, 40, 40, 40])
    arrived = [10, 12, 40, 40, 40, 40, 10]
    assert [signo for signo in arrived if given.passes(signo, 0)] == [12, 40, 10]


def test_signals_of_timers_that_expired_in_the_frozen_original_are_dropped() -> None:
    given = PendingFilter([], [(14, 0x80), (40, -2), (10, 0)])
    assert not given.passes(14, 0x80)
    assert given.passes(14, 0x80)
    assert not given.passes(40, -2)
    assert given.passes(10, 0)


@pytest.mark.parametrize("message", [b"", b"x" * 127, bytes(128), struct.pack("=I", 65) + bytes(124)])
def test_malformed_signals_parse_to_none(message: bytes) -> None:
    assert parse_signal(message) is None


def test_a_forwarded_signal_keeps_its_sender_and_value() -> None:
    message = bytearray(128)
    struct.pack_into("=IiiII", message, 0, 34, 0, -1, 77, 1000)
    struct.pack_into("=Q", message, 48, 0x1234)
    found = parse_signal(bytes(message))
    assert found is not None
    assert (found.signo, found.code, found.sender_pid, found.sender_uid, found.value) == (34, -1, 77, 1000, 0x1234)
    assert struct.unpack_from("=iiiiIIQ", found.raw) == (34, 0, -1, 0, 77, 1000, 0x1234)


def test_the_deputy_code_has_a_syscall_instruction_for_injected_calls() -> None:
    assert blob.CODE[blob.SITE_OFFSET : blob.SITE_OFFSET + 2] == b"\x0f\x05"


def test_a_mapping_with_inherited_pages_is_completed_in_a_second_piece() -> None:
    present, wanted = [anonymous(1, 3)], [anonymous(1, 5)]
    assert [(step.start, step.end) for step in layout_steps(present, wanted)] == [(P, 5 * P)]
    assert [(step.start, step.end) for step in layout_steps(present, wanted, [(P, P)])] == [(3 * P, 5 * P)]
