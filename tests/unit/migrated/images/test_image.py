"""The framing of images, and what a rewrite must preserve."""

import contextlib
import struct
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from migrated.images.file_sizes import forget_sizes
from migrated.images.image import decode, decode_first, edit, frame, read, read_first, records
from migrated.images.messages import FileEntry, GhostFileEntry, InventoryEntry, TcpStreamEntry
from tests.support.images import HEADER, image_bytes, task, write_image


def test_what_a_newer_criu_has_added_survives_a_rewrite(tmp_path: Path) -> None:
    unknown_field, unknown_type = b"\xa0\x06\x07", b"\x08\x63"  # field 100 = 7; type = 99

    def image(**size: int) -> bytes:
        entry = FileEntry(id=1, reg={"name": b"/not utf-8: \xff", **size})
        entry.reg.MergeFromString(unknown_field)
        message = entry.SerializePartialToString() + unknown_type + unknown_field
        return HEADER + struct.pack("<I", len(message)) + message

    (tmp_path / "files.img").write_bytes(image(size=5))
    forget_sizes(str(tmp_path))
    assert (tmp_path / "files.img").read_bytes() == image()


def test_a_file_name_need_not_be_utf_8(tmp_path: Path) -> None:
    write_image(tmp_path / "files.img", FileEntry(reg={"name": b"/a"}))
    with edit(tmp_path / "files.img") as (entry,):
        entry.reg.name += b"\xff"
    assert read_first(tmp_path / "files.img").reg.name == b"/a\xff"


def test_the_inventory_has_a_shorter_header(tmp_path: Path) -> None:
    path = tmp_path / "inventory.img"
    path.write_bytes(b"four" + frame(InventoryEntry(tcp_close=True)))
    with edit(path) as (inventory,):
        inventory.tcp_close = False
    assert path.read_bytes() == b"four" + frame(InventoryEntry(tcp_close=False))


def test_editing_a_missing_image_does_not_create_it(tmp_path: Path) -> None:
    with edit(tmp_path / "files.img") as entries:
        assert entries == []
    assert list(tmp_path.iterdir()) == []
    with pytest.raises(FileNotFoundError):
        read(tmp_path / "files.img")


def test_payloads_follow_their_entries() -> None:
    options = {"opt_mask": 0, "snd_wscale": 0, "mss_clamp": 0}
    packets = [
        (TcpStreamEntry(inq_len=len(data), inq_seq=0, outq_len=0, outq_seq=0, **options), data)
        for data in (b"abc", b"", b"d")
    ]
    raw = HEADER + b"".join(frame(entry) + data for entry, data in packets)
    assert list(records("tcp-stream-1.img", raw)) == packets
    with pytest.raises(ValueError, match="cut short"):
        list(records("tcp-stream-1.img", raw[:-1]))
    assert decode_first("ghost-file-1f.img", image_bytes(GhostFileEntry(ino=7)) + b"contents").ino == 7


@pytest.mark.parametrize("tail", [b"\1", b"\0\0", b"\5\0\0\0ab", b"\xff\xff\xff\xff", b"\1\0\0\0\xff"])
def test_a_broken_image_is_named(tail: bytes) -> None:
    with pytest.raises(ValueError, match=r"pstree\.img"):
        list(decode("pstree.img", image_bytes(task(5)) + tail))


@given(st.binary(max_size=300))
@settings(derandomize=True, deadline=None)
def test_garbage_raises_nothing_but_value_error(message: bytes) -> None:
    with contextlib.suppress(ValueError):
        assert len(list(decode("core-1.img", HEADER + struct.pack("<I", len(message)) + message))) == 1


def test_the_library_imports_nothing_once_it_is_loaded(tmp_path: Path) -> None:
    """Corrections run in the jail, where the interpreter's files cannot be reached."""
    program = """
import sys
from pathlib import Path
from migrated.images import image, messages
sys.addaudithook(lambda event, arguments: event == "import" and print(arguments[0]))
path = Path(sys.argv[1])
core = messages.CoreEntry(tc={"signals_s": {"signals": [{"siginfo": b"x"}]}})
path.write_bytes(bytes(8) + image.frame(core))
with image.edit_core(path) as core:
    queue = core.tc.signals_s.signals
    queue.remove(queue[0])
    core.thread_info.fpregs.st_space[:] = [1]
    core.tc.ClearField("comm")
    core.ListFields()
try:
    image.decode_first("core-1.img", bytes(8) + bytes([1, 0, 0, 0, 255]))
except ValueError:
    print("done")
"""
    command = [sys.executable, "-c", program, str(tmp_path / "core-1.img")]
    assert subprocess.run(command, capture_output=True, text=True, timeout=60, check=True).stdout == "done\n"
