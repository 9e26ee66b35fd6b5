"""The saver's look at its job, which is cheap and does not stop it."""

import itertools
import os
import shutil

from omprotocol.control import request
from omprotocol.errors import MosixError
from omprotocol.temporary_tree import ENTRIES_MAX, size_of, walk


def look_at(pid: int, directory: str, tmpdir: str, copy_limit_bytes: int) -> tuple[set[str] | None, str]:
    """The arguments of `JobProtection.looked`, for a job that is saved to a file in `directory`.  Blocks."""
    try:
        job = request("checkpoint.traits", {"pid": pid})
        free_bytes = shutil.disk_usage(directory).free
    except MosixError as error:
        return None, "" if error.code in ("timeout", "busy") else error.message  # a slow daemon still saves the job
    except OSError as error:
        return None, f"{directory} cannot be used: {error.strerror}."
    traits = {*job["marked"], *job["minor"], *_traits_of_sizes(list(job["outputs"].values()), tmpdir, copy_limit_bytes)}
    if not os.access(directory, os.W_OK):
        return traits, f"{directory} cannot be written."
    return traits, f"{directory} has no room for its memory." if free_bytes < job["memory_bytes"] else ""


def _traits_of_sizes(outputs: list[int], tmpdir: str, limit: int) -> list[str]:
    tree = list(itertools.islice(walk(tmpdir), ENTRIES_MAX + 1))
    traits = [f"output {number} above {limit}" for number in range(sum(size > limit for size in outputs))]
    return traits + [f"TMPDIR above {limit}"] * (size_of(tree) > limit or len(tree) > ENTRIES_MAX)
