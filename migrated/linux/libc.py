"""The C library, loaded once, with the prototypes of all functions that `migrated` calls.

ctypes keeps a prototype on the shared function object, so it is declared here and nowhere else.  After a failed call
the error number is in `ctypes.get_errno()`.
"""

import ctypes
from ctypes import c_char_p, c_int, c_int64, c_long, c_size_t, c_ssize_t, c_uint, c_uint64, c_ulong, c_void_p
from typing import Any, Final

libc: Final = ctypes.CDLL(None, use_errno=True)

libc_holding_gil: Final = ctypes.PyDLL(None, use_errno=True)
"""The same library, without prototypes, for calls during which no other thread may get the interpreter's lock."""

syscall_holding_gil: Final = libc_holding_gil.syscall
"""syscall(2) without releasing the interpreter's lock, for a raw fork: the child could not take that lock again."""
syscall_holding_gil.restype = c_long

_IOVECS: Final = [c_int, c_char_p, c_ulong, c_char_p, c_ulong, c_ulong]
# Name -> result and arguments.  A variadic function lists its fixed arguments only.  ctypes passes a further Python
# int as a C int, so the caller wraps one that may be wider in c_long or c_ulong.
_PROTOTYPES: Final[dict[str, tuple[type[Any], list[type[Any]]]]] = {
    "capget": (c_int, [c_void_p, c_void_p]),
    "capset": (c_int, [c_void_p, c_void_p]),
    "connect": (c_int, [c_int, c_void_p, c_uint]),
    "fallocate64": (c_int, [c_int, c_int, c_int64, c_int64]),
    "fanotify_init": (c_int, [c_uint, c_uint]),
    "fanotify_mark": (c_int, [c_int, c_uint, c_uint64, c_int, c_char_p]),
    "fstatfs": (c_int, [c_int, c_void_p]),
    "getauxval": (c_ulong, [c_ulong]),
    "getdents64": (c_ssize_t, [c_int, c_void_p, c_size_t]),
    "inotify_add_watch": (c_int, [c_int, c_char_p, c_uint]),
    "inotify_init1": (c_int, [c_int]),
    "inotify_rm_watch": (c_int, [c_int, c_int]),
    "madvise": (c_int, [c_void_p, c_size_t, c_int]),
    "mmap": (c_long, [c_void_p, c_size_t, c_int, c_int, c_int, c_int64]),
    "mount": (c_int, [c_char_p, c_char_p, c_char_p, c_ulong, c_char_p]),
    "mprotect": (c_int, [c_void_p, c_size_t, c_int]),
    "msgctl": (c_int, [c_int, c_int, c_void_p]),
    "name_to_handle_at": (c_int, [c_int, c_char_p, c_void_p, c_void_p, c_int]),
    "open_by_handle_at": (c_int, [c_int, c_void_p, c_int]),
    "personality": (c_int, [c_ulong]),
    "pivot_root": (c_int, [c_char_p, c_char_p]),
    "poll": (c_int, [c_void_p, c_ulong, c_int]),
    "prctl": (c_int, [c_int, c_void_p, c_ulong, c_ulong, c_ulong]),  # the second is a number or a pointer
    "process_vm_readv": (c_ssize_t, _IOVECS),
    "process_vm_writev": (c_ssize_t, _IOVECS),
    "pthread_join": (c_int, [c_ulong, c_void_p]),
    "pthread_setaffinity_np": (c_int, [c_ulong, c_size_t, c_char_p]),
    "ptrace": (c_long, [c_long, c_long, c_void_p, c_void_p]),
    "renameat2": (c_int, [c_int, c_char_p, c_int, c_char_p, c_uint]),
    "sem_trywait": (c_int, [c_void_p]),
    "semctl": (c_int, [c_int, c_int, c_int]),  # variadic
    "setfsgid": (c_int, [c_uint]),
    "setfsuid": (c_int, [c_uint]),
    "shmctl": (c_int, [c_int, c_int, c_void_p]),
    "statx": (c_int, [c_int, c_char_p, c_int, c_uint, c_void_p]),
    "syscall": (c_long, [c_long]),  # variadic
    "tee": (c_ssize_t, [c_int, c_int, c_size_t, c_uint]),
    "umount2": (c_int, [c_char_p, c_int]),
    "utimensat": (c_int, [c_int, c_char_p, c_void_p, c_int]),
}
for _name, (_result, _arguments) in _PROTOTYPES.items():
    _function = getattr(libc, _name)
    _function.restype, _function.argtypes = _result, _arguments
