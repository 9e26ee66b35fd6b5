"""The kinds of batch, and the states through which worker.pl takes its files without openMosix.  Pure.

A batch has one or two workers, "a" and "b".  A worker owns the files whose names begin with its own, and those
lines of the shared file that do.  No other worker changes them, so each worker can be judged by itself.
"""

import struct
from collections.abc import Iterator, Mapping
from types import MappingProxyType
from typing import NamedTuple

ITEMS = 16
WORKERS = "a", "b"


class Entry(NamedTuple):
    data: bytes | None = b""
    """None for a directory."""
    mode: int = 0o644
    attributes: tuple[tuple[str, bytes], ...] = ()


Files = Mapping[str, Entry]
"""By their paths in the batch's directory, which itself is "."."""
_DIRECTORY = Entry(None, 0o755)
_PRIVATE = Entry(b"old\n", 0o640)
_RIGHTS = (1, 7, -1), (2, 7, 65534), (4, 5, -1), (16, 7, -1), (32, 5, -1)  # owner, nobody, group, mask, others
_DEFAULT_ACL = "system.posix_acl_default", struct.pack("=I", 2) + b"".join(struct.pack("=HHi", *one) for one in _RIGHTS)


class BatchKind(NamedTuple):
    name: str
    redirection: str = ""
    """Of a worker, for which {} stands.  Descriptor 3 of the batch's shell is the shared file."""
    before: Files = MappingProxyType({})
    shared: str = ""
    """The file to which all workers add lines."""
    watched: str = "a.out"
    """The file at which somebody may look."""

    @property
    def first_files(self) -> Files:
        return {".": _DIRECTORY, **({self.shared: Entry()} if self.shared else {}), **self.before}


KINDS = {
    kind.name: kind
    for kind in (
        BatchKind("append", ">> out.csv", shared="out.csv", watched="out.csv"),
        BatchKind("descriptor", ">&3", shared="out.csv", watched="out.csv"),
        BatchKind("pipe", "| cat >> out.csv", shared="out.csv", watched="out.csv"),
        BatchKind("pool", ">> out.csv", shared="out.csv", watched="out.csv"),
        BatchKind("table", "> {}.out"),
        BatchKind("list", before={"out": _DIRECTORY}, shared="done.txt", watched="done.txt"),
        BatchKind("folder", before={"out": _DIRECTORY}, watched="out/a/a-01"),
        BatchKind("rename"),
        BatchKind("checkpoint"),
        BatchKind(
            "private",
            before={".": Entry(None, 0o755, (_DEFAULT_ACL,))} | {f"{one}.out": _PRIVATE for one in WORKERS},
        ),
    )
}


def owner_of(path: str) -> str:
    """The worker that a path, or a line of the shared file, belongs to; "" if none."""
    name = path.rpartition("/")[2]
    return name[0] if name[:1] in WORKERS and name[1:2] in ("", ".", "-") else ""


def part_of(kind: BatchKind, worker: str, files: Files) -> Files:
    """The files and lines that `worker` owns.  For "", those that nobody owns."""
    part = {path: entry for path, entry in files.items() if owner_of(path) == worker}
    if shared := files.get(kind.shared):
        lines = (shared.data or b"").splitlines(keepends=True)
        own = b"".join(line for line in lines if owner_of(line.decode("latin-1")) == worker)
        part[kind.shared] = shared._replace(data=own)
    return part


def states(kind: BatchKind, worker: str, run: int, files: Files) -> Iterator[Files]:
    """The worker's part of the files before its run number `run`, and after each call that changes them."""
    yield files
    if kind.name == "table":
        yield (files := _emptied(files, f"{worker}.out"))
    for item in range(1, ITEMS + 1):
        name = f"{worker}-{item:02}"
        for files in _item_states(kind, worker, name, f"{name},{run}\n", files):  # noqa: B020
            yield files


def _item_states(kind: BatchKind, worker: str, name: str, row: str, files: Files) -> Iterator[Files]:
    own = f"{worker}.out"
    if kind.name == "list":
        if name.encode() not in (files[kind.shared].data or b"").split():
            yield (files := _emptied(files, f"out/{name}"))
            yield (files := _extended(files, f"out/{name}", row))
            yield _extended(files, kind.shared, f"{name}\n")
    elif kind.name == "folder":
        yield (files := {f"out/{worker}": Entry(None, 0o750), **files})
        if not files.get(path := f"out/{worker}/{name}", Entry()).data:
            yield (files := _emptied(files, path))
            yield (files := _extended(files, path, row))
            yield {**files, path: files[path]._replace(mode=0o440)}
    elif kind.name == "rename":
        yield (files := _emptied(files, new := f"{worker}.tmp"))
        yield (files := _extended(files, new, row))
        yield {path: entry for path, entry in files.items() if path != new} | {own: files[new]}
    elif kind.name in ("checkpoint", "private"):
        yield (files := _emptied(files, own))
        yield _extended(files, own, row)
    else:
        yield _extended(files, kind.shared or own, row)


def _emptied(files: Files, path: str) -> Files:
    return {**files, path: files.get(path, Entry())._replace(data=b"")}


def _extended(files: Files, path: str, text: str) -> Files:
    return {**files, path: files[path]._replace(data=(files[path].data or b"") + text.encode())}
