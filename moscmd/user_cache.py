"""The directory in a user's cache in which mosrun keeps files for jobs."""

import errno
import os
import pwd
from pathlib import Path


def _cache_directory() -> Path:
    if os.path.isabs(chosen := os.environ.get("XDG_CACHE_HOME", "")):
        return Path(chosen)
    try:
        return Path(pwd.getpwuid(os.geteuid()).pw_dir, ".cache")  # not $HOME, which sudo may leave as another user's
    except KeyError:
        raise OSError(errno.ENOENT, "you have no account here", "your home directory") from None


def own_cache() -> Path:
    """The user's directory for files that jobs execute.  Raises OSError, also if they could not."""
    directory = _cache_directory() / "openmosix"
    if set(" :$") & set(str(directory)):
        raise OSError(errno.EINVAL, "a search path allows no space, colon or dollar sign", str(directory))
    directory.mkdir(0o755, parents=True, exist_ok=True)
    if directory.stat().st_uid != os.geteuid():
        raise OSError(errno.EPERM, "it belongs to another user", str(directory))
    if os.statvfs(directory).f_flag & os.ST_NOEXEC:
        raise OSError(errno.EPERM, "it is mounted noexec", str(directory))
    return directory
