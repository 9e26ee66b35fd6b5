"""Dumps that fail: the reason is told and the process is as before."""

import os
import shutil
import signal
import socket
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest

from migrated.criu import kdat
from migrated.criu.dump import DumpRequest, run_dump, start_dump
from migrated.criu.error import CriuError
from migrated.criu.kdat import KDAT_PATH, ensure_kdat
from migrated.criu.locate import find_criu
from migrated.images.processes import tasks
from migrated.ptrace.parasite_pages import remove_parasites
from tests.support.guest_lab import Guest, PageStream

pytestmark = [pytest.mark.root, pytest.mark.criu]


@pytest.fixture
def guest(tmp_path: Path) -> Iterator[Guest]:
    home = tmp_path / "home"
    home.mkdir()
    program = Guest(home)
    yield program
    program.close()


def request(guest: Guest, images: Path) -> DumpRequest:
    images.mkdir()
    return DumpRequest(pid=guest.pid, images_dir=str(images), freeze_cgroup=guest.cgroup.path, timeout_s=60)


def still_frozen_then_sane(guest: Guest) -> None:
    before = guest.beat()
    assert "frozen 1" in (Path(guest.cgroup.path) / "cgroup.events").read_text()
    assert guest.beat() == before
    guest.cgroup.thaw()
    assert guest.ask("sane()") is True


def test_what_cannot_travel_is_named(guest: Guest, tmp_path: Path) -> None:
    guest.say("eval globals().update(s=__import__('socket').socket(__import__('socket').AF_VSOCK))")
    guest.answer()
    guest.freeze()
    with pytest.raises(CriuError, match="dump process") as caught:
        run_dump(request(guest, tmp_path / "images"))
    assert caught.value.function == "criu_local_dump"
    assert f"process {guest.pid}" in caught.value.message
    still_frozen_then_sane(guest)


def test_a_process_outlives_dumps_that_sigcont_disturbs(guest: Guest, tmp_path: Path) -> None:
    for number in range(8):
        guest.freeze()
        with ThreadPoolExecutor(1) as pool:
            dump = pool.submit(run_dump, request(guest, tmp_path / f"images-{number}"))
            while not wait([dump], timeout=0.005 * (number + 1)).done:
                os.kill(guest.pid, signal.SIGCONT)
        assert dump.exception() is None or isinstance(dump.exception(), CriuError)
        guest.cgroup.thaw()
        assert guest.ask("1 + 1") == 2
    remove_parasites([guest.pid])
    assert "CRIUMFD" not in Path(f"/proc/{guest.pid}/maps").read_text()
    assert guest.ask("1 + 1") == 2


def test_a_live_connection_is_not_touched(guest: Guest, tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        guest.say(f"eval globals().update(s=__import__('socket').create_connection({server.getsockname()}))")
        guest.answer()
        peer, _ = server.accept()
        guest.freeze()
        run_dump(request(guest, tmp_path / "images"))
        assert len(list((tmp_path / "images").glob("tcp-stream-*.img"))) == 1
        still_frozen_then_sane(guest)
        with peer:
            peer.sendall(b"hello")
            assert guest.ask("s.recv(9)") == b"hello"


def _hold_file_by_a_removed_name(guest: Guest, directory: Path) -> None:
    directory.mkdir()
    (first := directory / "first").touch()
    guest.say(f"eval globals().update(held=open({str(first)!r}))")
    guest.answer()
    (directory / "second").hardlink_to(first)
    first.unlink()
    os.utime(directory, (0, 0))
    guest.freeze()


def test_a_file_that_has_lost_its_name_gets_no_temporary_link(guest: Guest, tmp_path: Path) -> None:
    _hold_file_by_a_removed_name(guest, directory := tmp_path / "files")
    run_dump(request(guest, images := tmp_path / "images"))
    assert directory.stat().st_mtime == 0
    assert os.fsencode(directory / "second") in (images / "files.img").read_bytes()
    still_frozen_then_sane(guest)


def test_a_file_with_the_name_of_that_link_is_kept(guest: Guest, tmp_path: Path) -> None:
    _hold_file_by_a_removed_name(guest, directory := tmp_path / "files")
    for path in (taken := [directory / f"link_remap.{number}" for number in range(500)]):
        path.touch()
    with pytest.raises(CriuError):
        run_dump(request(guest, tmp_path / "images"))
    assert all(path.exists() for path in taken)
    still_frozen_then_sane(guest)


def test_a_page_stream_that_breaks_ends_the_dump(guest: Guest, tmp_path: Path) -> None:
    guest.freeze()
    near, far = socket.socketpair()
    wanted = request(guest, tmp_path / "images")
    wanted.page_server_fd = near.fileno()
    place = find_criu()
    ensure_kdat(place)
    running = start_dump(wanted, place)
    near.close()
    assert far.recv(1)
    far.close()
    with pytest.raises(CriuError, match=f"dump process {guest.pid}"):
        running.collect()
    still_frozen_then_sane(guest)


def test_a_page_server_whose_stream_breaks_says_so(tmp_path: Path) -> None:
    images = tmp_path / "images"
    images.mkdir()

    def broken() -> None:
        with PageStream(images) as stream:
            socket.socket(fileno=socket.dup(stream.fd)).close()

    with pytest.raises(CriuError, match="could not receive the memory"):
        broken()


def test_a_user_s_process_is_dumped_from_a_thread_with_a_strict_umask(tmp_path: Path) -> None:
    directory = Path(tempfile.mkdtemp())
    directory.chmod(0o755)
    (directory / "home").mkdir()
    previous = os.umask(0o077)
    try:
        guest = Guest(directory / "home", 1000)
        try:
            guest.freeze()
            wanted = request(guest, tmp_path / "images")
            with ThreadPoolExecutor(1) as pool:
                outcome = pool.submit(run_dump, wanted).result()
            assert outcome.images_dir == wanted.images_dir
            assert [task.pid for task in tasks(wanted.images_dir)] == [guest.pid]
            still_frozen_then_sane(guest)
        finally:
            guest.close()
    finally:
        os.umask(previous)
        shutil.rmtree(directory)


def test_memory_does_not_touch_the_images_directory(guest: Guest, tmp_path: Path) -> None:
    far_images = tmp_path / "far"
    far_images.mkdir()
    guest.freeze()
    wanted = request(guest, tmp_path / "images")
    place = find_criu()
    with PageStream(far_images) as stream:
        wanted.page_server_fd = stream.fd
        start_dump(wanted, place).collect()
    assert not list((tmp_path / "images").glob("pages-*"))
    assert sum(path.stat().st_size for path in far_images.glob("pages-*")) > 1 << 20


def test_the_kernel_feature_cache_is_made_once(tmp_path: Path) -> None:
    ensure_kdat(find_criu())
    before = Path(KDAT_PATH).stat()
    ensure_kdat(find_criu())
    assert Path(KDAT_PATH).stat().st_ino == before.st_ino


def test_only_the_cache_of_another_criu_is_renewed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    cache, probes = tmp_path / "criu.kdat", [b"second", b"first"]
    monkeypatch.setattr(kdat, "KDAT_PATH", str(cache))
    monkeypatch.setattr(kdat, "_probe", lambda _place: probes.pop())
    for expected in (b"first", b"second"):
        ensure_kdat(find_criu())
        ensure_kdat(find_criu())
        assert cache.read_bytes() == expected
        cache.write_bytes(b"from the distribution's CRIU")


def test_an_outdated_kernel_feature_cache_is_renewed_in_place(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Jails have a mount on this file, which a new file under its name would detach."""
    cache = tmp_path / "criu.kdat"
    cache.write_bytes(b"from the previous CRIU")
    os.utime(cache, (1, 1))
    monkeypatch.setattr(kdat, "KDAT_PATH", str(cache))
    monkeypatch.setattr(kdat, "_probe", lambda _place: b"new")
    with cache.open("rb") as mounted:
        ensure_kdat(find_criu())
        assert mounted.read() == b"new"
