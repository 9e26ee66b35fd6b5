"""The ioctl(2) requests that Linux has for every file or file system, and the others that a message may name.  Pure.

Names and numbers are from do_vfs_ioctl() in fs/ioctl.c, from fs.h, fscrypt.h, fsverity.h and fsmap.h in
include/uapi/linux/, and from asm-generic/ioctls.h.
"""

from typing import Final


def _requests(entries: str) -> dict[int, str]:
    return {int(number, 16): name for name, number in (entry.split("=") for entry in entries.split())}


OF_DESCRIPTOR: Final = _requests("FIONREAD=541B FIONBIO=5421 FIONCLEX=5450 FIOCLEX=5451")
"""The host's kernel serves these."""
CLONING: Final = _requests("FICLONE=40049409 FICLONERANGE=4020940D")
"""These fail on a host as on a file system without them, and cp(1) then copies the data."""
ALLOCATING: Final = _requests(
    """FS_IOC_RESVSP=40305828 FS_IOC_UNRESVSP=40305829 FS_IOC_RESVSP64=4030582A FS_IOC_UNRESVSP64=4030582B
    FS_IOC_ZERO_RANGE=40305839"""
)
"""The kernel turns these into fallocate(2), which MFS carries home."""
_OF_FILE_SYSTEM: Final = _requests(
    """FIBMAP=1 FIGETBSZ=2 FIOQSIZE=5460 FIFREEZE=C0045877 FITHAW=C0045878 FITRIM=C0185879 FIDEDUPERANGE=C0189436
    FS_IOC_GETFLAGS=80086601 FS_IOC_SETFLAGS=40086602 FS_IOC_GETVERSION=80087601 FS_IOC_SETVERSION=40087602
    FS_IOC_FIEMAP=C020660B FS_IOC_FSGETXATTR=801C581F FS_IOC_FSSETXATTR=401C5820 FS_IOC_GETFSLABEL=81009431
    FS_IOC_SETFSLABEL=41009432 FS_IOC_GETFSUUID=80111500 FS_IOC_GETFSSYSFSPATH=80811501 FS_IOC_GETFSMAP=C0C0583B
    FS_IOC_ENABLE_VERITY=40806685 FS_IOC_MEASURE_VERITY=C0046686 FS_IOC_READ_VERITY_METADATA=C0286687
    FS_IOC_SET_ENCRYPTION_POLICY=800C6613 FS_IOC_GET_ENCRYPTION_PWSALT=40106614 FS_IOC_GET_ENCRYPTION_POLICY=400C6615
    FS_IOC_GET_ENCRYPTION_POLICY_EX=C0096616 FS_IOC_ADD_ENCRYPTION_KEY=C0506617 FS_IOC_REMOVE_ENCRYPTION_KEY=C0406618
    FS_IOC_REMOVE_ENCRYPTION_KEY_ALL_USERS=C0406619 FS_IOC_GET_ENCRYPTION_KEY_STATUS=C080661A
    FS_IOC_GET_ENCRYPTION_NONCE=8010661B"""
)
"""Only the real file system can answer these, so they cause a recall."""
_OF_TERMINAL: Final = _requests(
    """TIOCEXCL=540C TIOCNXCL=540D TIOCSTI=5412 TIOCMGET=5415 TIOCMBIS=5416 TIOCMBIC=5417 TIOCMSET=5418 TIOCLINUX=541C
    TIOCCONS=541D TIOCGSERIAL=541E TIOCSSERIAL=541F TIOCSETD=5423 TCSBRKP=5425 TIOCSBRK=5427 TIOCCBRK=5428
    TIOCGDEV=80045432 TIOCVHANGUP=5437 TIOCGPTLCK=80045439 TIOCGEXCL=80045440"""
)
"""The usual ones among those for terminals that cause a recall."""
NAMES: Final = OF_DESCRIPTOR | CLONING | ALLOCATING | _OF_FILE_SYSTEM | _OF_TERMINAL | {0x5452: "FIOASYNC"}


def request_name(request: int) -> str:
    """The request's name for a message, or a description if it is not listed."""
    return NAMES.get(request, f"of a particular driver or file system (request {request:#x})")
