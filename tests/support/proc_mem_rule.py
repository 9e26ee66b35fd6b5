"""Imitates the kernel's `proc_mem.force_override` for the Python process that executes this file.

The rule is the word in RULE_FILE: "ptrace" or "never".  Only the positional reads and writes of `os` obey it.
"""

import _thread
import errno
import os

RULE_FILE = "/etc/openmosix/proc-mem-rule"


def _text(path):
    with open(path, errors="replace") as file:
        return file.read()


def _permitted_bytes(fd, address, size, right):
    try:
        task, name = os.path.split(os.readlink(f"/proc/thread-self/fd/{fd}"))
        if name != "mem" or not task.startswith("/proc/"):
            return size
        is_tracer = f"TracerPid:\t{_thread.get_native_id()}\n" in _text(f"{task}/status")
        if is_tracer and not (os.path.exists(RULE_FILE) and _text(RULE_FILE) == "never"):
            return size
        mappings = [line.split(" ", 2) for line in _text(f"{task}/maps").splitlines()]
    except OSError:  # the process has ended, which the real call reports
        return size
    for bounds in (bounds for bounds, rights, _ in mappings if right not in rights):
        start, end = (int(word, 16) for word in bounds.split("-"))
        if size and start <= address < end:
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        if address < start:
            return min(size, start - address)
    return size


def _cut(fd, buffer, address, right):
    view = memoryview(buffer).cast("B")
    return view[: _permitted_bytes(fd, address, len(view), right)]


def _vectored(call, right):
    def limited(fd, buffers, address, *flags):
        return call(fd, [_cut(fd, buffers[0], address, right)] if len(buffers) == 1 else buffers, address, *flags)

    return limited


if __name__ == "__main__":
    _pread, _pwrite = os.pread, os.pwrite
    os.pread = lambda fd, size, address: _pread(fd, _permitted_bytes(fd, address, size, "r"), address)
    os.pwrite = lambda fd, data, address: _pwrite(fd, _cut(fd, data, address, "w"), address)
    os.preadv, os.pwritev = _vectored(os.preadv, "r"), _vectored(os.pwritev, "w")
