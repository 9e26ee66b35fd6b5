"""filtered.py SLICE HOOK VERDICT COMMAND...: as root, runs a command as om in the cgroup SLICE/job.service.

SLICE has a BPF program that only returns VERDICT, which is 1 to allow and 0 to deny.
"""

import ctypes
import os
import struct
import sys
from pathlib import Path

HOOKS = {"ingress": (8, 0), "egress": (8, 1), "device": (15, 6), "connect4": (18, 10)}
"""The program type and the attach type."""
PROG_LOAD, PROG_ATTACH, ALLOW_MULTI = 5, 8, 2
libc = ctypes.CDLL(None, use_errno=True)


def bpf(command, attributes):
    if (result := libc.syscall(321, command, attributes.ljust(128, b"\0"), 128)) < 0:
        raise OSError(ctypes.get_errno(), "bpf")
    return result


_, upper, hook, verdict, *command = sys.argv
kind, attach_type = HOOKS[hook]
code, licence = map(ctypes.create_string_buffer, (struct.pack("=IiQ", 0xB7, int(verdict), 0x95), b"GPL"))
load = struct.pack("=IIQQ44xI", kind, 2, ctypes.addressof(code), ctypes.addressof(licence), attach_type)
bpf(PROG_ATTACH, struct.pack("=4I", os.open(upper, os.O_RDONLY), bpf(PROG_LOAD, load), attach_type, ALLOW_MULTI))
Path(upper, "job.service/cgroup.procs").write_text("0")
os.execvp("setpriv", ["setpriv", "--reuid=om", "--regid=om", "--init-groups", *command])
