"""A TAP device that gives back each packet after a fixed time:  python -m omlab.delay_line DEVICE DELAY_MS KEEPER_PID

This does the work of netem, which many kernels lack. The command returns as soon as the device exists. A child serves
it until it is deleted or the cluster's keeper ends.
"""

import contextlib
import errno
import fcntl
import os
import select
import struct
import sys
import time
from collections import deque

from omlab import kernel
from omprotocol import linux_calls

_TUNSETIFF, _TUNSETOFFLOAD = 0x400454CA, 0x400454D0
_TAP_WITH_OFFLOAD_HEADER = 0x5002  # IFF_TAP | IFF_NO_PI | IFF_VNET_HDR
_WHOLE_SEGMENTS = 0xF  # TUN_F_CSUM | TUN_F_TSO4 | TUN_F_TSO6 | TUN_F_TSO_ECN
_PACKET_BYTES_MAX = 65 << 10


def main() -> None:
    """Create the device, and fork the process that serves it. Raises OSError."""
    device, delay_s, keeper = sys.argv[1], float(sys.argv[2]) / 1e3, linux_calls.pidfd_open(int(sys.argv[3]))
    tap = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(tap, _TUNSETIFF, struct.pack("16sH22x", device.encode(), _TAP_WITH_OFFLOAD_HEADER))
    fcntl.ioctl(tap, _TUNSETOFFLOAD, _WHOLE_SEGMENTS)
    if os.fork():
        return
    os.setsid()
    null = os.open("/dev/null", os.O_RDWR)
    for descriptor in range(3):
        os.dup2(null, descriptor)
    kernel.set_process_name("omlab-delay")
    with contextlib.suppress(PermissionError):  # denied in some containers; busy nodes then lengthen the delay
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    try:
        _hold_packets(tap, delay_s, keeper)
    except OSError as error:
        if error.errno not in (errno.EBADFD, errno.EFAULT, errno.EIO):  # the device is being deleted
            raise


def _hold_packets(tap: int, delay_s: float, keeper: int) -> None:
    held: deque[tuple[float, bytes]] = deque()
    while True:
        ready = select.select([tap, keeper], [], [], max(0.0, held[0][0] - time.monotonic()) if held else None)[0]
        if keeper in ready:
            return
        now = time.monotonic()
        if ready:
            held.append((now + delay_s, os.read(tap, _PACKET_BYTES_MAX)))
        while held and held[0][0] <= now:
            os.write(tap, held.popleft()[1])


if __name__ == "__main__":
    main()
