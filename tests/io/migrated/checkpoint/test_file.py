"""The stored format of a checkpoint, and what a restart does to the job's files."""

import hashlib
import io
import os
import subprocess
from pathlib import Path

import pytest

from migrated.checkpoint.file import frames
from migrated.checkpoint.file.reader import CheckpointFile, read_checkpoint, set_fate
from migrated.checkpoint.file.records import JobFate, SavedFile
from migrated.checkpoint.restarting.aside_folder import AsideFolder
from migrated.checkpoint.restarting.assessment import assess
from migrated.checkpoint.restarting.set_back import OutputFiles
from migrated.linux.cpuid import this_processor
from omprotocol.errors import MosixError
from tests.support.paths import TESTS

SAMPLE = TESTS / "samples/checkpoints/version-1"
WRITTEN = b"written\n"


def refusal(data: bytes) -> str:
    with pytest.raises(MosixError) as caught:
        read_checkpoint(io.BytesIO(data))
    with pytest.raises(MosixError):  # as a restart reads it
        read_checkpoint(io.BytesIO(data), checks_pages=False).pass_pages(lambda *_: None, threads=2)
    return caught.value.code


def with_frame(tag: bytes) -> bytes:
    data = io.BytesIO()
    out = frames.FrameWriter(data.write)
    for frame in frames.read_frames(io.BytesIO(SAMPLE.read_bytes())):
        out.add(frame.tag, frame.payload)
    out.add(tag, b"of a later release")
    out.add(frames.END)
    return data.getvalue()


def test_a_file_of_version_1_opens(tmp_path: Path) -> None:
    with SAMPLE.open("rb") as source, (tmp_path / "copy").open("wb") as copy:
        checkpoint = read_checkpoint(source)
        job = checkpoint.job
        (nameless,) = job.nameless
        checkpoint.unpack(nameless.copy, nameless.size, copy.fileno())
    assert (checkpoint.fate, job.command, job.uid, job.states[0].cwd) == (JobFate.ENDED, "tiny", 1000, "/tmp/job")
    assert (job.pipes[0].parts, sorted(one.parts for one in job.sockets)) == (
        [b"in the pipe"],
        [[], [b"in the socket"]],
    )
    assert ([lock.kind for lock in job.locks], list(job.zombies.values())) == (["FLOCK"], [3 << 8])
    assert {one.path: one.role for one in checkpoint.files} == {"/tmp/job/tiny": "mapped", "/tmp/job/out": "written"}
    assert (tmp_path / "copy").read_bytes() == b"nameless"


def test_a_cut_or_damaged_file_is_refused() -> None:
    data = SAMPLE.read_bytes()
    for at in (*range(60), *range(60, len(data), 499), *range(len(data) - 20, len(data))):
        assert refusal(data[:at]) in ("no-checkpoint", "incomplete")
        assert refusal(data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :])
    assert refusal(data + b"\0") == "damaged"
    _, _, first, second, *_ = frames.read_frames(io.BytesIO(data))
    assert refusal(data[: first.offset + len(first.payload)] + data[second.offset + len(second.payload) :]) == "damaged"


def test_only_optional_additions_of_a_later_release_are_skipped() -> None:
    assert read_checkpoint(io.BytesIO(with_frame(b"note"))).job.command == "tiny"
    assert refusal(with_frame(b"MUST")) == "too-new"
    assert refusal(SAMPLE.read_bytes().replace(b"checkpoint 1", b"checkpoint 2", 1)) == "too-new"


def test_the_fate_is_rewritten_in_place(tmp_path: Path) -> None:
    (path := tmp_path / "saved").write_bytes(SAMPLE.read_bytes())
    with path.open("r+b") as file:
        set_fate(file.fileno(), JobFate.RESTARTED)
        assert read_checkpoint(file).fate is JobFate.RESTARTED


@pytest.fixture
def lasting_tmp(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let `tmp_path` stand for a user's directory, which no reboot empties."""
    monkeypatch.setattr("migrated.checkpoint.file.contents._TEMPORARY", ())


def with_file(source: io.BufferedReader, path: Path, role: str, fate: JobFate) -> CheckpointFile:
    """The sample, as if it had been saved here with its output at `path`."""
    checkpoint = read_checkpoint(source)
    job, copy = checkpoint.job, next(one.copy for one in checkpoint.files if one.is_output)
    job.gid, job.processor, job.states[0].cwd = os.getgid(), this_processor(), str(path.parent)
    digest = hashlib.sha256(WRITTEN).digest()
    checkpoint.files = [SavedFile(str(path), role, len(WRITTEN), 0, 0o640, digest, None if role == "read" else copy)]
    checkpoint.fate = fate
    return checkpoint


@pytest.mark.parametrize(
    ("role", "fate", "present", "verdict", "afterwards"),
    [
        ("written", JobFate.ENDED, WRITTEN, "exact", {"out": WRITTEN}),
        ("written", JobFate.RAN_ON, WRITTEN, "doubt", {"out": WRITTEN}),
        ("written", JobFate.ENDED, WRITTEN + b"+", "doubt", {"out": WRITTEN, "out.after-checkpoint-1": b"+"}),
        ("written", JobFate.ENDED, b"WRITTEN\n", "doubt", {"out": WRITTEN, "out.after-checkpoint-1": b"WRITTEN\n"}),
        ("written", JobFate.ENDED, b"wr", "doubt", {"out": WRITTEN, "out.after-checkpoint-1": b"wr"}),
        ("written", JobFate.ENDED, None, "doubt", {"out": WRITTEN}),
        ("appended", JobFate.ENDED, WRITTEN + b"+", "exact", {"out": WRITTEN + b"+"}),
        ("appended", JobFate.RESTARTED, WRITTEN + b"+", "doubt", {"out": WRITTEN, "out.after-checkpoint-1": b"+"}),
        ("mapped", JobFate.ENDED, b"other", "exact", {"out": b"other"}),
        ("read", JobFate.ENDED, WRITTEN + b"+", "obstacle", {"out": WRITTEN + b"+"}),
        ("read", JobFate.ENDED, None, "obstacle", {}),
    ],
)
@pytest.mark.usefixtures("lasting_tmp")
def test_a_file_is_set_back_only_after_a_doubt_and_nothing_is_lost(
    tmp_path: Path, role: str, fate: JobFate, present: bytes | None, verdict: str, afterwards: dict[str, bytes]
) -> None:
    def contents() -> dict[str, bytes]:
        return {path.name: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()}

    (directory := tmp_path / "job").mkdir()
    if present is not None:
        (directory / "out").write_bytes(present)
    before = contents()
    with SAMPLE.open("rb") as source:
        checkpoint = with_file(source, directory / "out", role, fate)
        found = assess(checkpoint)
        assert ("obstacle" if found.obstacles else "doubt" if found.doubts else "exact") == verdict
        for is_committed in (False, True):
            places = [str(directory / "state"), "/dev/null/unwritable", str(tmp_path / "state")]
            outputs = OutputFiles(checkpoint, found, AsideFolder(checkpoint.job, places))
            outputs.create_missing()
            outputs.set_aside()
            if is_committed:
                outputs.set_back()
            outputs.undo()
            assert contents() == (afterwards if is_committed else before)
            assert set(os.listdir(directory)) <= {"out"}


@pytest.mark.root
def test_the_search_for_newer_files_enters_no_other_file_system(tmp_path: Path) -> None:
    """From `/`, as in the trial of `mosctl doctor`, it would reach every network share."""
    (share := tmp_path / "a share").mkdir()
    (tmp_path / "results").mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", share], check=True)
    try:
        (share / "far").touch()
        (tmp_path / "results/near").touch()
        with SAMPLE.open("rb") as source:
            checkpoint = with_file(source, tmp_path / "out", "written", JobFate.RAN_ON)
            checkpoint.job.states[0].cwd, checkpoint.job.time_ns = str(tmp_path), 0
            assert assess(checkpoint).doubts[0].endswith(f"not set back: {tmp_path}/results/near)")
    finally:
        subprocess.run(["umount", share], check=True)


def test_a_file_is_not_set_back_through_a_new_symbolic_link(tmp_path: Path) -> None:
    (tmp_path / "other").write_text("the only copy")
    (tmp_path / "out").symlink_to("other")
    with SAMPLE.open("rb") as source:
        found = assess(with_file(source, tmp_path / "out", "written", JobFate.RAN_ON))
    assert found.obstacles == [f"{tmp_path}/out has changed, and is a symbolic link now"]
