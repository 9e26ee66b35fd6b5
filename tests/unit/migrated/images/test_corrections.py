"""The image walker, against images built by an encoder of its own."""

import os
import struct
import time
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from migrated.images import codec, posix_timers
from migrated.images.clocks import go_on
from migrated.images.ghost_files import number_ghosts
from migrated.images.pty import make_masters
from migrated.images.seccomp import forget_filter
from migrated.images.syscall_restart import begin_calls_again
from migrated.images.tcp import correct_windows
from migrated.images.timerfd import keep_descriptors_ticking
from migrated.images.zombie_status import call_instead, status_of_caller

U64 = st.integers(0, 2**64 - 1)
IDS = st.integers(1, 2**22)


def varint(value: int) -> bytes:
    out = bytearray()
    while value > 127:
        out.append(value % 128 + 128)
        value //= 128
    return bytes([*out, value])


def field(number: int, kind: int, value: int | bytes) -> bytes:
    key = varint(number << 3 | kind)
    if kind == 0:
        assert isinstance(value, int)
        return key + varint(value)
    assert isinstance(value, bytes)
    return key + (varint(len(value)) + value if kind == 2 else value)


def image(path: Path, *entries: bytes) -> None:
    path.write_bytes(b"\x23\x65\x54\x54kind" + b"".join(struct.pack("<I", len(entry)) + entry for entry in entries))


def task(pid: int, ppid: int, pgid: int, sid: int, threads: bytes) -> bytes:
    return b"".join(field(n, 0, v) for n, v in enumerate((pid, ppid, pgid, sid), 1)) + threads


FIELDS = st.lists(
    st.one_of(
        st.tuples(st.integers(1, 500), st.just(0), U64),
        st.tuples(st.integers(1, 500), st.just(2), st.binary(max_size=200)),
        st.tuples(st.integers(1, 500), st.just(1), st.binary(min_size=8, max_size=8)),
        st.tuples(st.integers(1, 500), st.just(5), st.binary(min_size=4, max_size=4)),
    )
)


@given(FIELDS)
@settings(derandomize=True, deadline=None)
def test_every_field_is_read_back(fields: list[tuple[int, int, int | bytes]]) -> None:
    assert list(codec.fields(b"".join(field(*entry) for entry in fields))) == fields


@given(FIELDS, st.dictionaries(st.integers(1, 500), U64, max_size=5))
@settings(derandomize=True, deadline=None)
def test_only_the_named_numbers_change(fields: list[tuple[int, int, int | bytes]], values: dict[int, int]) -> None:
    message = b"".join(field(*entry) for entry in fields)
    expected = [(number, kind, values.get(number, value) if kind == 0 else value) for number, kind, value in fields]
    assert list(codec.fields(codec.set_varints(message, values))) == expected
    assert codec.set_varints(message, {}) == message


@given(st.binary(max_size=300))
@settings(derandomize=True, deadline=None)
def test_garbage_is_a_value_error_or_fields(raw: bytes) -> None:
    try:
        for _, _, value in codec.fields(raw):
            assert isinstance(value, int | bytes)
    except ValueError:
        pass


@given(U64)
@settings(derandomize=True, deadline=None)
def test_varints(value: int) -> None:
    assert codec.write_varint(value) == varint(value)
    assert codec.read_varint(varint(value) + b"rest", 0) == (value, len(varint(value)))


def test_the_tree_of_tasks(tmp_path: Path) -> None:
    image(
        tmp_path / "pstree.img",
        task(10, 0, 10, 5, field(5, 0, 10) + field(5, 0, 11)),
        task(12, 10, 10, 5, field(5, 2, varint(12) + varint(300))),
    )
    assert codec.tasks(str(tmp_path)) == [
        codec.Task(10, 0, 10, 5, (10, 11)),
        codec.Task(12, 10, 10, 5, (12, 300)),
    ]
    assert codec.taken_ids(str(tmp_path)) == {5, 10, 11, 12, 300}


def test_pending_signals_in_order(tmp_path: Path) -> None:
    def queue(*numbers: int) -> bytes:
        infos = [struct.pack("=i", number).ljust(128, b"\0") for number in numbers]
        return b"".join(field(1, 2, field(1, 2, info)) for info in infos)

    core = field(5, 2, field(9, 2, queue(12))) + field(3, 2, field(10, 2, queue(10, 40, 40)))
    image(tmp_path / "core-7.img", core)
    pending = codec.pending_signals(str(tmp_path), 7)
    assert [codec.signal_number(info) for info in pending] == [10, 40, 40, 12]


@pytest.mark.parametrize(
    ("call", "result", "begun_again"),
    [(35, -4, True), (7, -4, True), (232, -4, True), (0, -4, True), (16, -4, False), (35, 0, False)],
)
def test_an_interrupted_sleep_is_begun_again(tmp_path: Path, call: int, result: int, begun_again: bool) -> None:
    def registers(ax: int, ip: int) -> bytes:
        return field(1, 0, 5) + field(11, 0, ax % (1 << 64)) + field(16, 0, call) + field(17, 0, ip)

    def core(gpregs: bytes) -> bytes:
        return field(1, 0, 1) + field(2, 2, field(1, 0, 77) + field(2, 2, gpregs)) + field(5, 2, field(1, 0, 3))

    waiting = field(3, 2, field(10, 2, field(1, 2, field(1, 2, struct.pack("=i", 10).ljust(128, b"\0")))))
    image(tmp_path / "core-7.img", core(registers(result, 1000)) + waiting)
    assert begin_calls_again(str(tmp_path)) == 0, "a handler that is to run may rely on EINTR"
    blocked = field(5, 2, field(6, 0, 1 << 9))
    image(tmp_path / "core-7.img", core(registers(result, 1000)) + waiting + blocked)
    assert begin_calls_again(str(tmp_path)) == int(begun_again), "a signal for a signalfd interrupts nothing"
    image(tmp_path / "core-7.img", core(registers(result, 1000)))
    assert begin_calls_again(str(tmp_path)) == int(begun_again)
    expected = registers(call, 998) if begun_again else registers(result, 1000)
    assert codec.read_entries(str(tmp_path / "core-7.img")) == [core(expected)]
    assert [path.name for path in tmp_path.iterdir()] == ["core-7.img"]


@pytest.mark.parametrize(
    ("pending", "imaged", "timer", "expected"),
    [
        ([14], [], (0, 20, 0, 0), (0, 20, 0, 1)),
        ([14], [], (0, 0, 0, 0), (0, 0, 0, 1)),
        ([14], [14], (0, 20, 0, 0), (0, 20, 0, 20)),
        ([14], [14], (0, 0, 0, 0), (0, 0, 0, 0)),
        ([], [], (0, 0, 0, 0), (0, 0, 0, 0)),
        ([14], [], (0, 20, 5, 7), (0, 20, 5, 7)),
    ],
)
def test_a_timer_that_ran_out_during_the_dump_fires(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    pending: list[int],
    imaged: list[int],
    timer: tuple[int, ...],
    expected: tuple[int, ...],
) -> None:
    def core(values: tuple[int, ...]) -> bytes:
        entry = b"".join(field(number, 0, value) for number, value in enumerate(values, 1))
        infos = b"".join(field(1, 2, field(1, 2, struct.pack("=i", signo).ljust(128, b"\0"))) for signo in imaged)
        return field(3, 2, field(7, 2, field(1, 2, entry)) + field(10, 2, infos))

    # The child is 70 to who dumps, and 9 to itself.
    monkeypatch.setattr(posix_timers, "descendants", lambda pid: [70])
    monkeypatch.setattr(posix_timers, "_pending_now", {7: (7, set(pending)), 70: (9, set[int]())}.__getitem__)
    image(tmp_path / "pstree.img", task(7, 0, 7, 7, field(5, 0, 7)), task(9, 7, 7, 7, field(5, 0, 9)))
    image(tmp_path / "core-7.img", core(timer))
    child = field(3, 2, field(7, 2, field(1, 2, b"".join(field(number, 0, 0) for number in (1, 2, 3, 4)))))
    image(tmp_path / "core-9.img", child)
    posix_timers.fire_lost_timers(str(tmp_path), 7)
    assert codec.read_entries(str(tmp_path / "core-7.img")) == [core(expected)]
    assert codec.read_entries(str(tmp_path / "core-9.img")) == [child], "its parent's signal is not its own"
    monkeypatch.setattr(posix_timers, "_pending_now", {7: (7, set[int]()), 70: (9, {14})}.__getitem__)
    posix_timers.fire_lost_timers(str(tmp_path), 7)
    fired = field(
        3, 2, field(7, 2, field(1, 2, b"".join(field(*one) for one in ((1, 0, 0), (2, 0, 0), (3, 0, 0), (4, 0, 1)))))
    )
    assert codec.read_entries(str(tmp_path / "core-9.img")) == [fired]


@pytest.mark.parametrize(
    ("timer", "expected"),
    [  # clock, ticks, flags, time left, interval
        ((1, 0, 0, 3, 4, 5, 6), (1, 0, 0, 3, 4, 5, 6)),
        ((1, 2, 0, 0, 0, 5, 6), (1, 2, 0, 5, 6, 5, 6)),
        ((1, 0, 0, 0, 0, 5, 6), (1, 0, 0, 0, 0, 5, 6)),
        ((1, 1, 0, 0, 0, 0, 0), (1, 1, 0, 0, 0, 0, 0)),
        ((0, 0, 1, 3, 4, 0, 0), (0, 0, 0, 3, 4, 0, 0)),
        ((0, 0, 3, 3, 4, 0, 0), (0, 0, 3, 4, 4, 0, 0)),
        ((7, 0, 0, 3, 4, 0, 0), (1, 0, 0, 3, 4, 0, 0)),
    ],
)
def test_a_timer_behind_a_descriptor_goes_on(tmp_path: Path, timer: tuple[int, ...], expected: tuple[int, ...]) -> None:
    def entry(values: tuple[int, ...]) -> bytes:
        return field(12, 2, b"".join(field(number, 0, value) for number, value in enumerate(values, 4)))

    image(tmp_path / "files.img", entry(timer))
    keep_descriptors_ticking(str(tmp_path))
    assert codec.read_entries(str(tmp_path / "files.img")) == [entry(expected)]


def test_the_sender_of_a_plain_kill() -> None:
    info = struct.pack("=iiiiiI", 10, 0, 0, 0, 77, 1000).ljust(128, b"\0")
    assert codec.sender_uid(info) == 1000
    assert codec.sender_uid(struct.pack("=iiiiiI", 2, 0, 0x80, 0, 77, 1000).ljust(128, b"\0")) == 0


def test_terminals_forget_their_session(tmp_path: Path) -> None:
    codec.forget_terminal_session(str(tmp_path))  # no terminal: nothing to do
    external, own = 5, 1
    for kind, left in ((external, (0, 0)), (own, (70000, 300))):
        entry = field(2, 0, kind) + field(6, 0, 70000) + field(7, 0, 300) + field(10, 2, b"termios")
        image(tmp_path / "tty-info.img", entry)
        codec.forget_terminal_session(str(tmp_path))
        (entry,) = codec.read_entries(str(tmp_path / "tty-info.img"))
        assert list(codec.fields(entry)) == [(2, 0, kind), (6, 0, left[0]), (7, 0, left[1]), (10, 2, b"termios")]


@pytest.mark.parametrize("tail", [b"\1", b"\5\0\0\0ab", b"\xff\xff\xff\xff"])
def test_a_short_file_is_named(tail: bytes, tmp_path: Path) -> None:
    path = tmp_path / "pstree.img"
    path.write_bytes(b"12345678" + tail)
    with pytest.raises(ValueError, match=r"pstree\.img"):
        codec.tasks(str(tmp_path))


def filters(*programs: bytes) -> bytes:
    return b"".join(field(1, 2, field(1, 2, program) + field(2, 0, 0)) for program in programs)


def test_the_filter_of_a_jail_is_forgotten(tmp_path: Path) -> None:
    def core(*parts: bytes) -> bytes:
        return field(1, 0, 1) + field(5, 2, field(1, 0, 7) + b"".join(parts) + field(13, 0, 9))

    image(tmp_path / "seccomp.img", filters(b"ours"))
    image(tmp_path / "core-5.img", core(field(11, 0, 2), field(12, 0, 0)))
    forget_filter(str(tmp_path), {b"ours"}.__contains__)
    assert not (tmp_path / "seccomp.img").exists()
    assert codec.read_entries(str(tmp_path / "core-5.img")) == [core()]


def test_a_filter_of_the_guest_is_kept(tmp_path: Path) -> None:
    image(tmp_path / "seccomp.img", filters(b"ours", b"its own"))
    forget_filter(str(tmp_path), {b"ours"}.__contains__)
    lets_everything_pass = struct.pack("=HBBI", 6, 0, 0, 0x7FFF0000)
    assert codec.read_entries(str(tmp_path / "seccomp.img")) == [filters(lets_everything_pass, b"its own")]


@pytest.mark.parametrize(
    ("code", "status"),
    [
        pytest.param(200 << 8, 200, id="above 127"),
        pytest.param(127 << 8, None, id="what CRIU can give"),
        pytest.param(15, None, id="by a signal"),
        pytest.param(0, None, id="alive"),
    ],
)
def test_a_high_status_is_asked_for(tmp_path: Path, code: int, status: int | None) -> None:
    def core(code: int) -> bytes:
        return field(1, 0, 1) + field(3, 2, field(1, 0, 6) + field(2, 0, code) + field(6, 2, b"name"))

    image(tmp_path / "pstree.img", task(5, 0, 5, 5, b""))
    image(tmp_path / "core-5.img", core(code))
    assert call_instead(str(tmp_path)) == ({5} if status else set())
    assert status_of_caller(str(tmp_path), 5) == status
    assert codec.read_entries(str(tmp_path / "core-5.img")) == [core(code | 9 if status else code)]
    assert status_of_caller(str(tmp_path), 6) is None


SECOND_NS = 10**9


@pytest.mark.parametrize(
    ("then_s", "ahead_s", "expected_s"),
    [
        pytest.param(99, 0, 100, id="the same machine"),
        pytest.param(5099, 5000, 5100, id="home has been up for longer"),
        pytest.param(101, 0, 101, id="never back"),
        pytest.param(9, 99999, 9, id="a clock of its own"),
    ],
)
def test_clocks_go_on_as_at_home(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, then_s: int, ahead_s: int, expected_s: int
) -> None:
    def both(seconds: int, fraction_ns: int) -> bytes:
        clock = field(1, 0, seconds) + field(2, 0, fraction_ns)
        return field(1, 2, clock) + field(2, 2, clock)

    monkeypatch.setattr(time, "clock_gettime_ns", lambda clock: 100 * SECOND_NS + 7)
    image(tmp_path / "timens-0.img", both(then_s, 7))
    go_on(str(tmp_path), (ahead_s * SECOND_NS, ahead_s * SECOND_NS))
    assert codec.read_entries(str(tmp_path / "timens-0.img")) == [both(expected_s, 7)]


def terminal(name: int, kind: int, device: int, number: int) -> bytes:
    return field(1, 0, name) + field(2, 0, kind) + field(8, 0, device) + field(12, 2, field(1, 0, number))


def test_masters_are_handed_in_under_the_numbers_they_have_got(tmp_path: Path) -> None:
    def files(*names: bytes) -> list[bytes]:
        end = field(2, 0, 99) + field(19, 2, field(2, 0, 7) + field(3, 0, os.O_NONBLOCK) + field(6, 0, 0))
        return [end, *(field(2, 0, at) + field(3, 2, field(6, 2, name)) for at, name in enumerate(names))]

    pty, external, master = 1, 5, 0x502
    before = [(7, pty, master, 3), (6, pty, 0x8803, 3), (8, pty, 0x8804, 4), (2, external, 0x8801, 1)]
    after = [(7, pty, master, 2), (6, pty, 0x8802, 2), (8, pty, 0x8805, 5), (2, external, 0x8801, 1)]
    image(tmp_path / "tty-info.img", *(terminal(*one) for one in before))
    image(tmp_path / "files.img", *files(b"/dev/ptmx", b"/dev/pts/3", b"/dev/pts/4", b"/dev/pts/1"))
    kept, hung_up = os.pipe()
    made = {3: (2, kept), 0: (5, hung_up)}
    assert make_masters(str(tmp_path), lambda wanted: {old: made[old] for old in wanted}) == {
        "dev/pts/master:[2]": kept
    }
    assert not os.get_blocking(kept)
    assert os.read(kept, 1) == b""
    os.close(kept)
    assert codec.read_entries(str(tmp_path / "tty-info.img")) == [terminal(*one) for one in after]
    renamed = files(b"/dev/pts/master:[2]", b"/dev/pts/2", b"/dev/pts/5", b"/dev/pts/1")
    assert codec.read_entries(str(tmp_path / "files.img")) == renamed
    assert make_masters(str(tmp_path / "nothing"), lambda wanted: made) == {}


def test_deleted_files_get_numbers_of_their_own(tmp_path: Path) -> None:
    linked, ghost = 0, 1
    entries = [(5, 9, linked), (6, 1, ghost), (7, 2, ghost), (8, 1, ghost)]
    image(tmp_path / "remap-fpath.img", *(field(1, 0, a) + field(2, 0, b) + field(3, 0, c) for a, b, c in entries))
    for number in (1, 2):
        (tmp_path / f"ghost-file-{number}.img").write_text(str(number))
    number_ghosts(str(tmp_path))
    found = [codec.numbers_of(entry) for entry in codec.read_entries(str(tmp_path / "remap-fpath.img"))]
    assert found[0] == {1: 5, 2: 9, 3: linked}
    for number, entry in zip((1, 2, 1), found[1:], strict=True):
        assert (tmp_path / f"ghost-file-{entry[2]:x}.img").read_text() == str(number)
    assert len(list(tmp_path.glob("ghost-file-*.img"))) == 2


def test_a_window_told_beyond_our_own(tmp_path: Path) -> None:
    path = tmp_path / "tcp-stream-1f.img"
    received, told_at, window = 2, 13, 16

    def stream(**numbers: int) -> bytes:
        entry = field(received, 0, 1000) + field(told_at, 0, numbers["told"]) + field(window, 0, numbers["window"])
        return struct.pack("<III", 0x54564319, 0x51465506, len(entry)) + entry + b"unread"

    for told, window_bytes, corrected in ((900, 0, 900), (1000, 0, 1000), (1500, 500, 1500), (1501, 500, 1000)):
        path.write_bytes(stream(told=told, window=window_bytes))
        correct_windows(str(tmp_path))
        assert path.read_bytes() == stream(told=corrected, window=window_bytes)
