"""The codes of MFS that 0.1.0 and 0.2.0 had as constants of several modules."""

from migrated.mfs.protocol.extensions import Extension

AMENDMENT = Extension.AMENDMENT
CREDIT = Extension.CREDIT
DIR_LEASE = Extension.DIR_LEASE
DONE = Extension.DONE
ECHO = Extension.ECHO
LOCAL_CLOSE = Extension.LOCAL_CLOSE
NO_XATTRS = Extension.NO_XATTRS
PREFETCH = Extension.PREFETCH
