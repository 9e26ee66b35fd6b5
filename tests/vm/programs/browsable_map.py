"""browsable_map.py POINT SOURCE: as root, serves an indirect map of autofs, as automount(8) does with `browse`.

POINT shows the folders of SOURCE, and each is bound at its first use.  SIGTERM unmounts all.
"""

import fcntl
import os
import signal
import struct
import subprocess
import sys

READY, FAIL = 0x9360, 0x9361
point, source = sys.argv[1:]
os.setpgid(0, 0)  # this group triggers no mount
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
requests, kernels_end = os.pipe2(os.O_DIRECT)
options = f"fd={kernels_end},pgrp={os.getpid()},minproto=5,maxproto=5,indirect"
subprocess.run(["mount", "-t", "autofs", "-o", options, "map", point], pass_fds=[kernels_end], check=True)
try:
    control = os.open(point, os.O_RDONLY)
    for name in os.listdir(source):
        os.mkdir(f"{point}/{name}")
    print("ready", flush=True)
    while request := os.read(requests, 4096):
        token, name = struct.unpack_from("=8xI32x256s", request)
        name = os.fsdecode(name.partition(b"\0")[0])
        has_failed = subprocess.run(["mount", "--bind", f"{source}/{name}", f"{point}/{name}"]).returncode
        fcntl.ioctl(control, FAIL if has_failed else READY, token)
finally:
    subprocess.run(["umount", "--lazy", point], check=True)
