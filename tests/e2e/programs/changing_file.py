"""Changes a file at random, and after each change asks a job what it sees.  Prints the wrong answers.

changing_file.py TURNS NOISE LAUNCHER...   at home; a thread keeps evaluating NOISE, which changes nothing for good
changing_file.py held|closed               the job, which keeps the file open or not
"""

import ctypes
import os
import random
import struct
import subprocess
import sys
import threading
import time
import zlib

ACL = b"system.posix_acl_access"
ACLS = [
    struct.pack("I", 2) + b"".join(struct.pack("HHi", tag, 6, 7 if tag == 2 else -1) for tag in tags)
    for tags in ((1, 4, 32), (1, 2, 4, 16, 32))
]
"""The first only sets the mode, and the second also names a user."""
libc = ctypes.CDLL(None)
libc.mmap.restype = ctypes.c_long


def mapped(fd, size):
    """Through a pipe, since a fault then gives EFAULT and no SIGBUS."""
    (reader, writer), start, data = os.pipe(), libc.mmap(0, ctypes.c_long(size), 1, 2, fd, 0), b""
    while len(data) < size and libc.write(writer, ctypes.c_long(start + len(data)), min(4096, size - len(data))) > 0:
        data += os.read(reader, 4096)
    libc.munmap(ctypes.c_long(start), ctypes.c_long(size)), os.close(reader), os.close(writer)
    return zlib.crc32(data)


LOOKS = {
    "read": lambda fd, size: zlib.crc32(os.pread(fd, 1 << 24, 0)),
    "seek": lambda fd, size: os.lseek(fd, 0, os.SEEK_END),
    "stat": lambda fd, size: os.fstat(fd)[6::-6],  # size and mode
    "xattr": lambda fd, size: libc.fgetxattr(fd, b"user.a", 0, 0),
    "acl": lambda fd, size: libc.fgetxattr(fd, ACL, 0, 0),
    "map": mapped,
}


def change(fd, letter):
    size, data = os.fstat(fd).st_size, letter * random.choice([1, 100, 4096, 9000])
    name, action = random.choice(
        [
            ("append", lambda: os.pwrite(fd, data, size)),
            ("overwrite", lambda: os.pwrite(fd, data, random.randrange(size))),
            ("cut", lambda: os.ftruncate(fd, 1 + random.randrange(size))),
            ("extend", lambda: os.ftruncate(fd, size + len(data))),
            ("rewrite", lambda: (os.ftruncate(fd, 0), os.pwrite(fd, data, 0))),
            ("chmod", lambda: os.fchmod(fd, random.choice([0o600, 0o640, 0o644]))),
            ("xattr", lambda: libc.fremovexattr(fd, b"user.a") and libc.fsetxattr(fd, b"user.a", b"b", 1, 0)),
            ("acl", lambda: os.setxattr(fd, ACL, random.choice(ACLS))),
        ]
    )
    action()
    return name


def answer(is_held):
    held = os.open("file", 0) if is_held else None
    print("ready", flush=True)
    for look, size in map(str.split, sys.stdin):
        print(LOOKS[look](fd := held or os.open("file", 0), int(size)), flush=True)
        held or os.close(fd)
    with open("/proc/self/status") as status:
        print("at home" if "Seccomp:\t0" in status.read() else "away")


def ask(turns, noise, command):
    def make_noise():
        while True:
            eval(noise, {"os": os, "fd": fd}), time.sleep(0.0002)

    os.write(fd := os.open("file", os.O_CREAT | os.O_RDWR), b"a"), random.seed(1)
    with subprocess.Popen(command, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as job:
        job.stdout.readline(), threading.Thread(target=make_noise, daemon=True).start()
        for turn in range(turns):
            changes = [change(fd, bytes([65 + turn % 26])) for _ in range(random.choice([1, 1, 2]))]
            look, size = random.choice(["read", *LOOKS]), os.fstat(fd).st_size
            job.stdin.write(f"{look} {size}\n".encode())
            if (got := job.stdout.readline().decode().strip()) != str(LOOKS[look](fd, size)):
                print(f"{look} after {changes}: {got}")
        print(job.communicate()[0].decode(), end="")


answer(sys.argv[1] == "held") if len(sys.argv) == 2 else ask(int(sys.argv[1]), sys.argv[2], sys.argv[3:])
