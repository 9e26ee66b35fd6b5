"""The corrections of images, on images built from CRIU's messages."""

import ctypes
import os
import signal
import struct
import time
from pathlib import Path

import pytest

from migrated.images import posix_timers, processes
from migrated.images.clocks import advance_clocks
from migrated.images.external_tty import forget_terminal_session
from migrated.images.ghost_files import randomize_ghost_ids
from migrated.images.image import read
from migrated.images.messages import (
    CoreEntry,
    Entry,
    FileEntry,
    PstreeEntry,
    RemapFilePathEntry,
    RemapType,
    SeccompEntry,
    TcpStreamEntry,
    TimensEntry,
    TtyInfoEntry,
    TtyType,
)
from migrated.images.pending_sigcont import take_pending_sigcont
from migrated.images.pty import make_masters
from migrated.images.seccomp import forget_filter
from migrated.images.syscall_restart import forget_finished_calls, repeated_calls, restart_calls
from migrated.images.tcp import correct_windows
from migrated.images.timerfd import rearm_timerfds
from migrated.images.zombie_status import mark_high_statuses, marked_status
from tests.support.images import image_bytes, signal_queue, task, write_image


def test_the_tree_of_tasks(tmp_path: Path) -> None:
    write_image(
        tmp_path / "pstree.img",
        PstreeEntry(pid=10, ppid=0, pgid=10, sid=5, threads=[10, 11]),
        PstreeEntry(pid=12, ppid=10, pgid=10, sid=5, threads=[12, 300]),
    )
    assert processes.tasks(str(tmp_path)) == [
        processes.Task(10, 0, 10, 5, (10, 11)),
        processes.Task(12, 10, 10, 5, (12, 300)),
    ]
    assert processes.taken_ids(str(tmp_path)) == {5, 10, 11, 12, 300}


def test_pending_signals_in_order(tmp_path: Path) -> None:
    core = CoreEntry(tc={"signals_s": signal_queue(10, 40, 40)}, thread_core={"signals_p": signal_queue(12)})
    write_image(tmp_path / "core-7.img", core)
    pending = processes.pending_signals(str(tmp_path), 7)
    assert [processes.signal_number(info) for info in pending] == [10, 40, 40, 12]


def test_only_sigcont_is_taken_out(tmp_path: Path) -> None:
    write_image(tmp_path / "pstree.img", PstreeEntry(pid=7, threads=[7, 8]))
    write_image(tmp_path / "core-7.img", CoreEntry(tc={"signals_s": signal_queue(10)}))
    write_image(tmp_path / "core-8.img", CoreEntry(thread_core={"signals_p": signal_queue(12, signal.SIGCONT, 40)}))
    taken = take_pending_sigcont(str(tmp_path))
    assert {pid: processes.signal_number(info) for pid, info in taken.items()} == {7: signal.SIGCONT}
    assert read(tmp_path / "core-7.img") == [CoreEntry(tc={"signals_s": signal_queue(10)})]
    assert read(tmp_path / "core-8.img") == [CoreEntry(thread_core={"signals_p": signal_queue(12, 40)})]


def thread(ax: int, call: int, ip: int, **parts: object) -> Entry:
    return CoreEntry(thread_info={"gpregs": {"ax": ax % (1 << 64), "orig_ax": call, "ip": ip}}, **parts)


@pytest.mark.parametrize(
    ("call", "offset", "is_repeated"),
    [(0, 2, False), (1, 2, False), (7, 2, False), (-1, 0, False), (0, 0, True)],
    ids=["read returned 0", "write returned 1", "poll returned 7", "in no call", "read is to be repeated"],
)
def test_a_call_that_returned_its_own_number_is_not_repeated(tmp_path: Path, call, offset, is_repeated) -> None:
    code = ctypes.create_string_buffer(bytes.fromhex("0f05 4885c0"))  # syscall; test rax, rax
    start, pid, word = ctypes.addressof(code), os.getpid(), 1 << 64
    write_image(tmp_path / "pstree.img", task(pid))
    write_image(tmp_path / f"core-{pid}.img", thread(call, call % word, start + offset))
    write_image(tmp_path / "core-1.img", CoreEntry())  # a zombie
    forget_finished_calls(str(tmp_path), pid)
    assert repeated_calls(tmp_path) == ({pid: (call, start)} if is_repeated else {})


@pytest.mark.parametrize(
    ("call", "result", "begun_again"),
    [(35, -4, True), (7, -4, True), (232, -4, True), (0, -4, True), (16, -4, False), (35, 0, False)],
)
def test_an_interrupted_sleep_is_begun_again(tmp_path: Path, call: int, result: int, begun_again: bool) -> None:
    waiting, blocked = {"signals_s": signal_queue(10)}, {"blk_sigset": 1 << 9}
    write_image(tmp_path / "core-7.img", thread(result, call, 1000, tc=waiting))
    assert restart_calls(str(tmp_path)) == 0, "a handler that is to run may rely on EINTR"
    write_image(tmp_path / "core-7.img", thread(result, call, 1000, tc=waiting, thread_core=blocked))
    assert restart_calls(str(tmp_path)) == int(begun_again), "a signal for a signalfd interrupts nothing"
    write_image(tmp_path / "core-7.img", thread(result, call, 1000))
    assert restart_calls(str(tmp_path)) == int(begun_again)
    assert read(tmp_path / "core-7.img") == [thread(call, call, 998) if begun_again else thread(result, call, 1000)]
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
    def core(values: tuple[int, ...], signals: list[int]) -> Entry:
        real = dict(zip(("isec", "iusec", "vsec", "vusec"), values, strict=True))
        return CoreEntry(tc={"timers": {"real": real}, "signals_s": signal_queue(*signals)})

    # The child has PID 70 here, and 9 in its own namespace.
    monkeypatch.setattr(posix_timers, "descendants", lambda pid: [70])
    monkeypatch.setattr(posix_timers, "_pending_now", {7: (7, set(pending)), 70: (9, set[int]())}.__getitem__)
    write_image(tmp_path / "pstree.img", task(7), task(9, 7))
    write_image(tmp_path / "core-7.img", core(timer, imaged))
    child = core((0, 0, 0, 0), [])
    write_image(tmp_path / "core-9.img", child)
    posix_timers.fire_lost_timers(str(tmp_path), 7)
    assert read(tmp_path / "core-7.img") == [core(expected, imaged)]
    assert read(tmp_path / "core-9.img") == [child], "its parent's signal is not its own"
    monkeypatch.setattr(posix_timers, "_pending_now", {7: (7, set[int]()), 70: (9, {14})}.__getitem__)
    posix_timers.fire_lost_timers(str(tmp_path), 7)
    assert read(tmp_path / "core-9.img") == [core((0, 0, 0, 1), [])]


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
    def entry(values: tuple[int, ...]) -> Entry:
        names = "clockid", "ticks", "settime_flags", "vsec", "vnsec", "isec", "insec"
        return FileEntry(tfd=dict(zip(names, values, strict=True)))

    write_image(tmp_path / "files.img", entry(timer))
    rearm_timerfds(str(tmp_path))
    assert read(tmp_path / "files.img") == [entry(expected)]


def test_the_sender_of_a_plain_kill() -> None:
    info = struct.pack("=iiiiiI", 10, 0, 0, 0, 77, 1000).ljust(128, b"\0")
    assert processes.sender_uid(info) == 1000
    assert processes.sender_uid(struct.pack("=iiiiiI", 2, 0, 0x80, 0, 77, 1000).ljust(128, b"\0")) == 0


def test_terminals_forget_their_session(tmp_path: Path) -> None:
    forget_terminal_session(str(tmp_path))  # no terminal: nothing to do
    for kind, (sid, pgrp) in ((TtyType.EXT_TTY, (0, 0)), (TtyType.PTY, (70000, 300))):
        write_image(tmp_path / "tty-info.img", TtyInfoEntry(type=kind, sid=70000, pgrp=300, termios={"c_iflag": 5}))
        forget_terminal_session(str(tmp_path))
        assert read(tmp_path / "tty-info.img") == [TtyInfoEntry(type=kind, sid=sid, pgrp=pgrp, termios={"c_iflag": 5})]


def test_a_terminal_that_was_hung_up_gets_modes(tmp_path: Path) -> None:
    write_image(tmp_path / "tty-info.img", TtyInfoEntry(type=TtyType.EXT_TTY))
    forget_terminal_session(str(tmp_path))
    (entry,) = read(tmp_path / "tty-info.img")
    assert all(part.IsInitialized() for part in (entry.termios, entry.termios_locked, entry.winsize))
    assert len(entry.termios.c_cc) == len(entry.termios_locked.c_cc) == 19


def filters(*programs: bytes) -> Entry:
    return SeccompEntry(seccomp_filters=[{"filter": program, "prev": 0} for program in programs])


def test_the_filter_of_a_jail_is_forgotten(tmp_path: Path) -> None:
    def core(**fields: int) -> Entry:
        return CoreEntry(thread_core={"futex_rla": 7, "comm": b"name", **fields})

    write_image(tmp_path / "seccomp.img", filters(b"ours"))
    write_image(tmp_path / "core-5.img", core(seccomp_mode=2, seccomp_filter=0))
    forget_filter(str(tmp_path), {b"ours"}.__contains__)
    assert not (tmp_path / "seccomp.img").exists()
    assert read(tmp_path / "core-5.img") == [core()]


def test_a_filter_of_the_guest_is_kept(tmp_path: Path) -> None:
    write_image(tmp_path / "seccomp.img", filters(b"ours", b"its own"))
    forget_filter(str(tmp_path), {b"ours"}.__contains__)
    lets_everything_pass = struct.pack("=HBBI", 6, 0, 0, 0x7FFF0000)
    assert read(tmp_path / "seccomp.img") == [filters(lets_everything_pass, b"its own")]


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
    def core(code: int) -> Entry:
        return CoreEntry(tc={"task_state": 6, "exit_code": code, "comm": b"name"})

    write_image(tmp_path / "pstree.img", task(5))
    write_image(tmp_path / "core-5.img", core(code))
    assert mark_high_statuses(str(tmp_path)) == ({5} if status else set())
    assert marked_status(str(tmp_path), 5) == status
    assert read(tmp_path / "core-5.img") == [core(code | 9 if status else code)]
    assert marked_status(str(tmp_path), 6) is None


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
    def both(seconds: int, fraction_ns: int) -> Entry:
        clock = {"tv_sec": seconds, "tv_nsec": fraction_ns}
        return TimensEntry(monotonic=clock, boottime=clock)

    monkeypatch.setattr(time, "clock_gettime_ns", lambda clock: 100 * SECOND_NS + 7)
    write_image(tmp_path / "timens-0.img", both(then_s, 7))
    advance_clocks(str(tmp_path), (ahead_s * SECOND_NS, ahead_s * SECOND_NS))
    assert read(tmp_path / "timens-0.img") == [both(expected_s, 7)]


def terminal(name: int, kind: int, device: int, number: int) -> Entry:
    return TtyInfoEntry(id=name, type=kind, rdev=device, pty={"index": number})


def test_masters_are_handed_in_under_the_numbers_they_have_got(tmp_path: Path) -> None:
    def files(*names: bytes) -> list[Entry]:
        end = FileEntry(id=99, tty={"tty_info_id": 7, "flags": os.O_NONBLOCK, "regf_id": 0})
        return [end, *(FileEntry(id=at, reg={"id": at, "name": name}) for at, name in enumerate(names))]

    pty, external, master = TtyType.PTY, TtyType.EXT_TTY, 0x502
    before = [(7, pty, master, 3), (6, pty, 0x8803, 3), (8, pty, 0x8804, 4), (2, external, 0x8801, 1)]
    after = [(7, pty, master, 2), (6, pty, 0x8802, 2), (8, pty, 0x8805, 5), (2, external, 0x8801, 1)]
    write_image(tmp_path / "tty-info.img", *(terminal(*one) for one in before))
    write_image(tmp_path / "files.img", *files(b"/dev/ptmx", b"/dev/pts/3", b"/dev/pts/4", b"/dev/pts/1"))
    kept, hung_up = os.pipe()
    made = {3: (2, kept), 0: (5, hung_up)}
    assert make_masters(str(tmp_path), lambda wanted: {old: made[old] for old in wanted}) == {
        "dev/pts/master:[2]": kept
    }
    assert not os.get_blocking(kept)
    assert os.read(kept, 1) == b""
    os.close(kept)
    assert read(tmp_path / "tty-info.img") == [terminal(*one) for one in after]
    renamed = files(b"/dev/pts/master:[2]", b"/dev/pts/2", b"/dev/pts/5", b"/dev/pts/1")
    assert read(tmp_path / "files.img") == renamed
    assert make_masters(str(tmp_path / "nothing"), lambda wanted: made) == {}


def test_deleted_files_get_numbers_of_their_own(tmp_path: Path) -> None:
    linked = RemapFilePathEntry(orig_id=5, remap_id=9, remap_type=RemapType.LINKED)
    ghosts = [RemapFilePathEntry(remap_id=ghost, remap_type=RemapType.GHOST) for ghost in (1, 2, 1)]
    write_image(tmp_path / "remap-fpath.img", linked, *ghosts)
    for number in (1, 2):
        (tmp_path / f"ghost-file-{number}.img").write_text(str(number))
    randomize_ghost_ids(str(tmp_path))
    found = read(tmp_path / "remap-fpath.img")
    assert found[0] == linked
    for number, entry in zip((1, 2, 1), found[1:], strict=True):
        assert (tmp_path / f"ghost-file-{entry.remap_id:x}.img").read_text() == str(number)
    assert len(list(tmp_path.glob("ghost-file-*.img"))) == 2


def test_a_window_told_beyond_our_own(tmp_path: Path) -> None:
    path = tmp_path / "tcp-stream-1f.img"

    def stream(told: int, window: int) -> bytes:
        return image_bytes(TcpStreamEntry(inq_len=6, inq_seq=1000, snd_wl1=told, rcv_wnd=window)) + b"unread"

    for told, window_bytes, corrected in ((900, 0, 900), (1000, 0, 1000), (1500, 500, 1500), (1501, 500, 1000)):
        path.write_bytes(stream(told=told, window=window_bytes))
        correct_windows(str(tmp_path))
        assert path.read_bytes() == stream(told=corrected, window=window_bytes)
