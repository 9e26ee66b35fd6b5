"""Decides whether a checkpoint can be restarted here and now, and whether that would be exact.  Only reads."""

import contextlib
import itertools
import os
import stat
from collections.abc import Container, Iterator
from dataclasses import dataclass, field

from migrated.checkpoint.file.contents import KERNEL_FILES, digest_of
from migrated.checkpoint.file.reader import CheckpointFile
from migrated.checkpoint.file.records import JobFate, SavedFile, SavedJob
from migrated.checkpoint.restarting.temporary_files import TemporaryPlan
from migrated.core.processor import lacking
from migrated.linux.cpuid import this_processor
from migrated.linux.procfs import innermost_id, read_mounts
from migrated.probe.other_holders import identity
from migrated.probe.status import boot_id, read_auxv, read_facts
from omprotocol.checkpoint_claim import is_lock_file
from omprotocol.errors import MosixError
from omprotocol.known_programs import DATABASE_HEADER, JOURNAL_SUFFIXES

_SEARCHED_MAX, _SHOWN = 20_000, 5


@dataclass
class RestartAssessment:
    """What stands in the way of a restart, and what it has to do to the job's files.

    `obstacles` forbid a restart, and `doubts` need --force.  `differences` are what the job is not known to depend on:
    they are told, and the restart is not called exact.  `remarks` are only told.  Each is a clause.

    `grown`: output files that are to be cut back.  `rewritten`: those that are to be replaced by their copies.
    `outdated`: mapped files in place of which the job gets their copies.  `later_journals`: journals of databases that
    are to be set aside.  `emptied`: output files that the shell has emptied for the restart, and that get their copies.
    """

    temporary: TemporaryPlan
    remarks: list[str] = field(default_factory=list)
    obstacles: list[str] = field(default_factory=list)
    doubts: list[str] = field(default_factory=list)
    differences: list[str] = field(default_factory=list)
    grown: list[SavedFile] = field(default_factory=list)
    rewritten: list[SavedFile] = field(default_factory=list)
    emptied: list[SavedFile] = field(default_factory=list)
    outdated: list[SavedFile] = field(default_factory=list)
    later_journals: list[str] = field(default_factory=list)

    @property
    def questions(self) -> list[str]:
        """The clause that needs --put-back or --leave-missing, if any."""
        return _naming("these temporary files are missing, and may not be its own", self.temporary.unexplained)


def assess(
    checkpoint: CheckpointFile, redirected: Container[str] = (), *, leaves_missing: bool = False
) -> RestartAssessment:
    """Reads the job's files.  The caller checks `running_reason` itself, which depends on its namespaces.

    `redirected`: the job's outputs that are also the standard output or error of the restart.
    """
    job, result = checkpoint.job, RestartAssessment(TemporaryPlan(checkpoint, leaves_missing=leaves_missing))
    _judge_surroundings(checkpoint, result)
    result.obstacles += [*_machine_obstacles(job), *_directory_obstacles(job, result)]
    if checkpoint.fate is not JobFate.ENDED:
        result.doubts.append(_ran_on(checkpoint, result.temporary.surplus))
    for file in (file for file in checkpoint.files if file.path not in result.temporary.wanted):
        try:
            _compare(file, result, has_ended=checkpoint.fate is JobFate.ENDED)
        except OSError as error:
            result.obstacles.append(f"{file.path} cannot be opened ({error.strerror})")
    result.emptied = [one for one in result.rewritten if one.path in redirected and not os.path.getsize(one.path)]
    result.rewritten = [one for one in result.rewritten if one not in result.emptied]
    _judge_inodes(checkpoint, result)
    journals = _later_journals(checkpoint, [*result.grown, *result.rewritten])
    result.later_journals = [path for path in journals if path not in result.temporary.surplus]
    result.doubts += _naming("these have grown, and would be cut back", [one.path for one in result.grown])
    result.doubts += _naming("these have changed, and would be set back", [one.path for one in result.rewritten])
    return result


def running_reason(job: SavedJob) -> str:
    """Why the job seems to be running on this node, as its original or after any restart; "" if it does not."""
    vectors = {state.pid: state.program.vector for state in job.states}  # they have addresses that are random
    originals = job.originals if job.boot_id == boot_id() else {}
    for pid in map(int, filter(str.isdecimal, os.listdir("/proc"))):
        with contextlib.suppress(OSError, MosixError):  # it has ended, or is another user's
            vector = vectors.get(innermost_id(pid))
            if (vector is None and pid not in originals) or (facts := read_facts(pid)).state in "ZX":
                continue
            if originals.get(pid) == facts.start_ticks or vector == read_auxv(pid):
                return f"the job is still there, as process {pid}"
    return ""


def owner_reason(fd: int, job: SavedJob) -> str:
    """A restart runs whatever the file holds, so nobody else may have written it."""
    status = os.fstat(fd)
    if status.st_uid != os.getuid() or job.uid != os.getuid():
        return "the file or its job belongs to another user"
    return "other users may write to the file" if status.st_mode & (stat.S_IWGRP | stat.S_IWOTH) else ""


def few(names: list[str]) -> str:
    """The first few in one line."""
    return ", ".join(names[:_SHOWN]) + (f" and {len(names) - _SHOWN} more" if len(names) > _SHOWN else "")


def _machine_obstacles(job: SavedJob) -> Iterator[str]:
    if job.gid != os.getgid():
        yield f"the job had the group {job.gid}, and this command has {os.getgid()}"
    if missing := lacking(this_processor(), job.processor):
        yield f"this processor lacks {few(missing)}"
    elif this_processor().xsave != job.processor.xsave:  # the dynamic loader has noted how much room they take
        yield "this processor has other vector registers"


def _judge_surroundings(checkpoint: CheckpointFile, result: RestartAssessment) -> None:
    def missing(paths: list[str]) -> list[str]:
        return [path for path in paths if not os.path.lexists(path) and path not in plan.wanted]

    around, plan = checkpoint.surroundings, result.temporary
    for path in plan.foreign:
        (result.obstacles if plan.is_own(path) else result.doubts).append(f"{path} belongs to another user now")
    result.doubts += [
        *_naming("these temporary files were not stored, and are missing", missing(around.unstored)),
        *_naming("these temporary files are older, and stay so because they may not be its own", plan.older),
        *(f"{clause}, which was not saved with it" for clause in around.sharing.hazards),
    ]
    result.remarks += [f"{clause}, which was not saved with it" for clause in around.sharing.remarks]
    unknown = "it is not known whether it needs"
    result.differences += _naming(f"{unknown} these temporary files, which have changed since", plan.changed)
    if around.left_out is not None:
        result.differences += _naming(f"{unknown} these temporary files, which are gone", missing(around.left_out))
    elif plan.is_rebooted or plan.wanted:
        result.differences.append(
            f"an earlier release has saved it, so {unknown} further files in /tmp or /dev/shm that a reboot has "
            "removed, or hard links between temporary files"
        )


def _judge_inodes(checkpoint: CheckpointFile, result: RestartAssessment) -> None:
    """A file that is put back or was copied has its old contents, but is another file."""
    wanted, states = result.temporary.wanted, checkpoint.job.states
    inodes = {file.link: file.inode for state in states for file in state.files if file.kind == "file"}
    opened = [file for file in checkpoint.files if file.path in inodes]
    copies = [file for file in opened if file.path in wanted or identity(file.path)[1] != inodes[file.path]]
    for file in copies:
        if file.is_output and file.copy is not None and checkpoint.begins_with(file.copy, DATABASE_HEADER):
            result.doubts.append(f"its open database {file.path} would be a copy, to which it may refuse to write")
    result.differences += _naming("these open files are copies, with new inode numbers", [one.path for one in copies])
    partly_known = (file for file in checkpoint.surroundings.links if len(file.paths) < file.count)
    split = [path for file in partly_known for path in file.paths if path in wanted]
    result.differences += _naming("these files are put back without their hard links in other folders", split)


def _naming(clause: str, paths: list[str]) -> list[str]:
    return [f"{clause}: {few(paths)}"] if paths else []


def _will_be_directory(path: str, result: RestartAssessment) -> bool:
    return os.path.isdir(path) or path in result.temporary.wanted


def _directory_obstacles(job: SavedJob, result: RestartAssessment) -> Iterator[str]:
    opened = [file for state in job.states for file in state.files if file.kind == "directory"]
    opened = [file for file in opened if not file.link.startswith(KERNEL_FILES)]
    for path in dict.fromkeys([*(state.cwd for state in job.states), *(file.link for file in opened)]):
        if not _will_be_directory(path, result):
            yield f"the directory {path} is missing"
    for file in opened:
        if file.offset and _will_be_directory(file.link, result) and identity(file.link)[1] != file.inode:
            yield f"the job was reading the directory {file.link}, which has been replaced"


def _compare(file: SavedFile, result: RestartAssessment, *, has_ended: bool) -> None:
    more_bytes, folder = _growth(file), os.path.dirname(file.path)
    # What follows in the log of a job that has ended is from others, and the job would have appended behind it.
    if more_bytes == 0 or (more_bytes and file.role == "appended" and has_ended):
        return
    if file.is_output and os.path.islink(file.path):  # to a file that the job has not written
        result.obstacles.append(f"{file.path} has changed, and is a symbolic link now")
    elif more_bytes and file.is_output:
        result.grown.append(file)
    elif file.copy is None or file.role == "read" or (file.is_output and not _will_be_directory(folder, result)):
        result.obstacles.append(f"{file.path} {'has changed' if os.path.exists(file.path) else 'is missing'}")
    else:
        (result.rewritten if file.is_output else result.outdated).append(file)


def _later_journals(checkpoint: CheckpointFile, outputs: list[SavedFile]) -> list[str]:
    """A database that is set back would be corrupted by the journal of a transaction that began after the save."""
    paths = {file.path + suffix for file in outputs for suffix in JOURNAL_SUFFIXES}
    paths -= {file.path for file in checkpoint.files}
    return [
        path for path in sorted(paths) if os.path.isfile(path) and os.stat(path).st_mtime_ns > checkpoint.job.time_ns
    ]


def _growth(file: SavedFile) -> int | None:
    """By how much the file has grown; None if it is missing or no longer begins as it did.  Raises OSError."""
    try:
        fd = os.open(file.path, (os.O_RDWR if file.is_output else os.O_RDONLY) | os.O_NONBLOCK)
    except FileNotFoundError:
        return None
    try:
        if not stat.S_ISREG((status := os.fstat(fd)).st_mode):
            raise OSError(0, "Not a regular file")
        is_alike = digest_of(fd, file.size) == file.sha256 if file.sha256 else status.st_mtime_ns == file.mtime_ns
        return status.st_size - file.size if is_alike else None
    finally:
        os.close(fd)


def _ran_on(checkpoint: CheckpointFile, set_back: set[str]) -> str:
    how = "has been restarted from it before" if checkpoint.fate is JobFate.RESTARTED else "ran on after it"
    changed = list(_changed_near(checkpoint, set_back))
    hint = f" (changed since, and not set back: {few(changed)})" if changed else ""
    return f"the job {how}, and what it has written to files that it did not have open then is not known{hint}"


def _changed_near(checkpoint: CheckpointFile, set_back: set[str]) -> Iterator[str]:
    """A hint only: some files below the working directory that are newer than the checkpoint."""
    job, own = checkpoint.job, os.fstat(checkpoint.source.fileno())
    known = {file.path for file in checkpoint.files} | set_back
    for path in itertools.islice(_paths_in_same_mount(job.states[0].cwd), _SEARCHED_MAX):
        with contextlib.suppress(OSError):
            status = os.lstat(path)
            is_newer = stat.S_ISREG(status.st_mode) and status.st_mtime_ns > job.time_ns and not is_lock_file(path)
            if is_newer and path not in known and not os.path.samestat(status, own):
                yield path


def _paths_in_same_mount(directory: str) -> Iterator[str]:
    """The paths below `directory`.  A mount point is not even looked up, since its server may be slow or gone."""
    mount_points = {mount.point for mount in read_mounts("self")}
    for top, inner, names in os.walk(directory):
        inner[:] = [name for name in inner if os.path.join(top, name) not in mount_points]
        yield from (os.path.join(top, name) for name in (*names, *inner))
