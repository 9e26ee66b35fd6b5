"""The program through which `migrate` and `mosrun` use checkpoints, since a command cannot import this package.

    save PID FILE run|stop|exit     write a checkpoint
    save PID FILE check             find out whether that would succeed
    finish FILE                     note that its job has finished
    make-way FILE                   rename it if its job has finished
    inspect                         describe the checkpoint at standard input, and say whether it can restart

It runs as the user, and prints the lines of the control protocol: progress, and then a result or an error.
"""

import json
import os
import signal
import sys
from io import BufferedIOBase
from typing import Any

import msgspec

from migrated.checkpoint.file.finished import make_way, mark_finished
from migrated.checkpoint.file.reader import read_checkpoint
from migrated.checkpoint.restarting.assessment import assess, owner_reason, running_reason
from migrated.checkpoint.saving.writer import check, save
from migrated.wire.requests import AfterSave
from omprotocol.at_home import require_home
from omprotocol.errors import MosixError


def main() -> None:
    """Carry out one of these."""
    for signo in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(signo, signal.default_int_handler)  # so that a draft with a name is removed
    try:
        require_home()
        _print(ok=True, result=_carry_out(sys.argv[1:]))
    except MosixError as error:
        _print(ok=False, error=error.to_wire())
    except OSError as error:
        _print(ok=False, error=MosixError("failed", str(error.strerror)).to_wire())
    except KeyboardInterrupt:
        sys.exit(128 + signal.SIGINT)


def _carry_out(words: list[str]) -> dict[str, Any]:
    match words:
        case ["finish", path]:
            return {"is_done": mark_finished(path)}
        case ["make-way", path]:
            return {"renamed_to": make_way(path)}
        case ["save", pid, path, "check"]:
            return check(int(pid), path)._asdict()
        case ["save", pid, path, then]:
            return save(int(pid), path, msgspec.convert(then, AfterSave), lambda step: _print(progress=step))
        case ["inspect"]:
            return _inspect(_standard_input())
    raise MosixError("usage", "this program is for migrate and mosrun")


def _standard_input() -> BufferedIOBase:
    return open(0, "rb", closefd=False)


def _inspect(source: BufferedIOBase) -> dict[str, Any]:
    checkpoint = read_checkpoint(source)
    job, assessment = checkpoint.job, assess(checkpoint)
    obstacles = [*filter(None, (owner_reason(source.fileno(), job), running_reason(job))), *assessment.obstacles]
    doubts = assessment.doubts + assessment.questions
    return {
        "command": job.command,
        "pid": job.pid,
        "uid": job.uid,
        "host": job.host,
        "time_s": job.time_ns / 1e9,
        "directory": job.states[0].cwd,
        "processes": len(job.states),
        "threads": sum(len(state.threads) for state in job.states),
        "memory_bytes": checkpoint.memory_bytes,
        "fate": checkpoint.fate.name.lower().replace("_", "-"),
        "files": [{"path": one.path, "role": one.role, "is_stored": one.copy is not None} for one in checkpoint.files],
        "obstacles": obstacles,
        "doubts": doubts,
        "remarks": assessment.differences + assessment.remarks,
        "is_exact": not (obstacles or doubts or assessment.differences or job.reads_stream),
        "temporary": [one.path for one in checkpoint.surroundings.temporary],
        "missing_temporary": assessment.temporary.unexplained,
        "needs_force": bool(assessment.doubts),
        "needs_new_input": job.reads_stream,
    }


def _print(**line: Any) -> None:
    data = json.dumps(line).encode() + b"\n"
    try:
        while data:
            data = data[os.write(1, data) :]
    except BrokenPipeError:
        raise KeyboardInterrupt from None  # the command has been killed


if __name__ == "__main__":
    main()
