"""One qemu process: its command line, and its monitor.

It outlives a poweroff of its machine, so that the machine can be started again through its monitor.
"""

import json
import socket
import subprocess
from pathlib import Path
from typing import Any

from tests.vm.cache import CHECKOUT, HarnessError, call

# Page-table isolation makes qemu flush its TLB at every system call; the others are self-tests and page scrubbing.
_FASTER = "mitigations=off cryptomgr.notests init_on_alloc=0 audit=0 nosoftlockup"


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


def start(
    number: int,
    *,
    files: Path,
    image: Path,
    boot: Path,
    cpu: str,
    cores: int,
    cmdline: str,
    cables: list[int],
    ssh_port: int,
) -> subprocess.Popen[bytes]:
    """Boot machine `number` from an overlay of `image` and the kernel in `boot`. Its files begin with `files`.

    `cables`: the sockets that lead to its neighbours. A hub joins them with its card.
    """
    (kernel,), (initrd,) = boot.glob("vmlinuz-*"), boot.glob("initrd.img-*")
    call("qemu-img", "create", "-f", "qcow2", "-F", "raw", "-b", image, f"{files}.qcow2")
    command = [
        *("setpriv", "--pdeathsig", "KILL", "qemu-system-x86_64"),
        # With a thread for each core, one may run code that another has patched, and the kernel panics at an int3.
        *("-accel", "tcg,thread=single", "-m", "2048", "-nodefaults", "-display", "none", "-no-shutdown"),
        # With ERMS, the kernel and libc copy memory by `rep movsb`, which qemu emulates byte by byte.
        *("-cpu", f"{cpu},-erms", "-smp", str(cores)),
        *("-machine", "pc,i8042=off", "-kernel", str(kernel), "-initrd", str(initrd)),
        *("-append", f"root=/dev/vda rw console=ttyS0 quiet systemd.hostname=node{number} {_FASTER} {cmdline}"),
        *("-serial", f"file:{files}.console", "-qmp", f"unix:{files}.qmp,server=on,wait=off"),
        *("-drive", f"file={files}.qcow2,if=virtio,cache=unsafe", "-device", "virtio-rng-pci"),
        *("-virtfs", f"local,path={CHECKOUT},mount_tag=checkout,security_model=none,readonly=on,multidevs=remap"),
        # The cables lead to the other machines and nowhere else. The slots give the cards the names of configure.sh.
        *("-netdev", "hubport,id=cable,hubid=0"),
        *("-device", f"virtio-net-pci,netdev=cable,mac=52:54:00:77:00:0{number},addr={10 + number:#x},romfile="),
        *("-netdev", f"user,id=ssh,restrict=on,ipv6=off,hostfwd=tcp:127.0.0.1:{ssh_port}-:22"),
        *("-device", "virtio-net-pci,netdev=ssh,addr=9,romfile="),
    ]
    for fd in cables:
        command += ["-netdev", f"socket,id=end{fd},fd={fd}", "-netdev", f"hubport,id=port{fd},hubid=0,netdev=end{fd}"]
    with open(f"{files}.qemu", "w") as log:
        return subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, pass_fds=cables, start_new_session=True
        )


def monitor(files: Path, command: str) -> Any:
    """Give one QMP command and return its result."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(60)
        connection.connect(f"{files}.qmp")
        with connection.makefile("rwb") as stream:
            for name in ("qmp_capabilities", command):
                stream.write(json.dumps({"execute": name}).encode() + b"\n")
                stream.flush()
                answers = (one for one in map(json.loads, stream) if "return" in one or "error" in one)
                answer = next(answers, {"error": "it has ended"})
                if "error" in answer:
                    raise HarnessError(f"qemu of {files.name}, {name}: {answer['error']}")
            return answer["return"]
