"""Works out the version of this source tree, and stores it for `omprotocol.version`.  As a program, it prints it too.

A version is the series, and the date and time (UTC) of the commit: 0.3.20261229.113258.  Unlike a tag or a count of
commits, that time is also known to a shallow clone and to an archive.  pip, dpkg and rpm order such versions alike.

In a clone, that time is at least one second after that of the commit's parents.  So a shallow clone or an archive of a
rebased commit can be a few seconds older than a full clone.  Uncommitted changes do not count.  A copy without .git
takes the time of the last change to a module.
"""

import shutil
import subprocess
import time
from pathlib import Path

SERIES = "0.3"
_ROOT = Path(__file__).resolve().parents[1]
_STORED = _ROOT / "omprotocol/VERSION"
_ARCHIVED_AT = "$Format:%ct$"
"""`git archive` replaces this with the time of the commit; see .gitattributes."""


def store_version() -> str:
    """Return the version.  The file is written only if it has another."""
    stored = _STORED.read_text().strip() if _STORED.exists() else ""
    if stored and (_ROOT / "PKG-INFO").exists():  # a source distribution
        return stored
    day, time_of_day = time.strftime("%Y%m%d %H%M%S", time.gmtime(_source_time())).split()
    version = f"{SERIES}.{day}.{int(time_of_day)}"
    if version != stored:
        _STORED.write_text(f"{version}\n")
        _STORED.chmod(0o644)
    return version


def _source_time() -> int:
    if (_ROOT / ".git").exists() and shutil.which("git") and (committed_at := _commit_time()):
        return committed_at
    if _ARCHIVED_AT.isdecimal():
        return int(_ARCHIVED_AT)
    modules = (module for package in _ROOT.glob("*/__init__.py") for module in package.parent.rglob("*.py"))
    return int(max(module.stat().st_mtime for module in modules))


def _commit_time() -> int:
    """The time of HEAD, or 0 if git cannot tell, in which case it says why on standard error.

    A commit counts as at least one second later than its parents: a rebase gives many commits the same time, and a
    clock can be wrong.
    """
    git = ["git", "-C", str(_ROOT), "-c", f"safe.directory={_ROOT}"]  # root may build in the clone of a user
    command = [*git, "rev-list", "--timestamp", "--parents", "--topo-order", "--reverse", "HEAD", "--"]
    times: dict[str, int] = {}
    for line in subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False).stdout.splitlines():
        seconds, commit, *parents = line.split()
        times[commit] = max([int(seconds), *(times[parent] + 1 for parent in parents)])
    return max(times.values(), default=0)


if __name__ == "__main__":
    print(store_version())
