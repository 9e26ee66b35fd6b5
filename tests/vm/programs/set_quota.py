"""set_quota.py DIRECTORY UID MIB: sets that user's hard limit on the directory's file system."""

import ctypes
import os
import struct
import sys

QUOTACTL_FD, SET_USER_QUOTA, BLOCK_LIMITS = 443, 0x800008 << 8, 1
directory, uid, mib = sys.argv[1:]
quota = struct.pack("=Q56xI4x", int(mib) << 10, BLOCK_LIMITS)
numbers = map(ctypes.c_long, (QUOTACTL_FD, os.open(directory, os.O_RDONLY), SET_USER_QUOTA, int(uid)))
if ctypes.CDLL(None, use_errno=True).syscall(*numbers, quota):
    sys.exit(os.strerror(ctypes.get_errno()))
