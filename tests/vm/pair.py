"""Two machines, in a few cases one or three, and their cables. A checkout has at most one pair running.

The machines reach each other and nothing else, so packages are built in a chroot. Their settings switch the balancer
off, and allow for emulation with `[timeouts] scale`.
"""

import contextlib
import fcntl
import json
import os
import socket
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.vm import qemu
from tests.vm.cache import CACHE, CHECKOUT, HarnessError, digest, remove
from tests.vm.images import boot_files, image
from tests.vm.machine import PROGRAMS, Machine, Spec
from tests.vm.waiting import wait_for

# The kernel and the C library of Debian unstable.  With one core, all threads would have the same numbers for rseq.
_UNSTABLE = Spec(13, cores=2, extra="unstable")
PAIRS: dict[str, tuple[Spec, ...]] = {
    "12+12": (Spec(12), Spec(12)),
    "12+13": (Spec(12), Spec(13)),
    "13+13": (Spec(13), Spec(13)),
    # Node 1 guards /proc/PID/mem as Linux 7.1 does by default. The kernels and the register layouts differ.
    "ptrace": (Spec(13, cmdline="proc_mem.force_override=ptrace"), Spec(12, cpu="EPYC-Milan")),
    # The newest kernel that Debian serves against the oldest one. Node 2 also has polkit, which saves a boot.
    "newest": (Spec(13, extra="newest-kernel"), Spec(12, extra="polkit")),
    "unstable": (_UNSTABLE, _UNSTABLE),
    "unstable+13": (_UNSTABLE, Spec(13, cores=2), _UNSTABLE),
    # AVX2, BMI2 and FMA against AVX alone, with the same XSAVE layout. Node 2 also lacks IPv6, which saves a boot.
    "haswell+ivybridge": (Spec(cpu="Haswell-noTSX"), Spec(cpu="IvyBridge", cmdline="ipv6.disable=1")),
    # No XSAVE against XSAVE.
    "westmere+haswell": (Spec(cpu="Westmere"), Spec(cpu="Haswell-noTSX")),
    # Haswell lacks ADX, SSE4A and protection keys, among others.
    "intel+amd": (Spec(cpu="Haswell-noTSX"), Spec(cpu="EPYC-Milan")),
    "previous": (Spec(installed="previous"), Spec(installed="previous")),
    "bare": (Spec(12, installed="nothing"), Spec(13, installed="nothing")),
    "single": (Spec(12, extra="rpm"),),
    "office": (
        Spec(12, installed="nothing", owner="alice"),
        Spec(13, installed="nothing", owner="bob", root="btrfs"),
        Spec(13, installed="nothing", owner="carol", cmdline="sysctl.user.max_user_namespaces=0"),
    ),
}

_FILES = CACHE / f"run-{digest(str(CHECKOUT))}"
# The path of a socket must be short, which that of the cache need not be.
_SHORT = Path("/run/openmosix-vm") / _FILES.name
_DESCRIPTION = _FILES / "pair.json"


def on(*names: str) -> pytest.MarkDecorator:
    """Mark a scenario that takes the fixture `pair`: it runs once on each of these."""
    return pytest.mark.parametrize("pair", names, indirect=True)


class Pair:
    """`one, two = pair` gives the machines, whose node numbers are 1 and 2."""

    def __init__(self, name: str, ssh_ports: list[int], owner: int) -> None:
        self.name, self.owner = name, owner
        self._machines = [
            Machine(number, spec, _SHORT / f"node{number}", port, len(ssh_ports))
            for number, (spec, port) in enumerate(zip(PAIRS[name], ssh_ports, strict=True), 1)
        ]

    def __iter__(self) -> Iterator[Machine]:
        return iter(self._machines)

    def each(self, action: Callable[[Machine], object]) -> None:
        """Do something on all machines at the same time."""
        with ThreadPoolExecutor() as threads:
            list(threads.map(action, self))

    def both_ways(self, action: Callable[[Machine, Machine], object]) -> None:
        """Call `action(home, host)` for both directions at the same time."""
        one, two = self
        self.each(lambda home: action(home, two if home is one else one))

    def wait_until_ready(self) -> None:
        """Wait until the nodes can move processes."""
        self.each(Machine.wait_until_ready)

    def restore(self) -> None:
        """Undo what the last scenario may leave undone: a machine that is off, changed settings."""
        off = [machine for machine in self if not machine.is_on()]
        for machine in off:
            machine.power_on()
        self.each(Machine.restore_settings)
        self.each(Machine.set_clock)
        if off:
            self.wait_until_ready()

    def refresh(self) -> None:
        """Replace the installed Python code and units by the checkout's, and restart the daemons."""
        self.each(lambda machine: machine.root(f"/usr/lib/openmosix/venv/bin/python {PROGRAMS}/refresh_code.py"))
        self.wait_until_ready()

    def disconnect(self) -> None:
        for machine in self:
            machine.disconnect()


def running() -> Pair | None:
    """The pair that another process keeps running for this checkout."""
    try:
        with _DESCRIPTION.open() as description:
            try:
                fcntl.flock(description, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                return Pair(**json.load(description))
    except FileNotFoundError:
        pass
    return None


def build(name: str, *, reuse: bool = False) -> list[Path]:
    """The images of a pair, built unless the cache has them."""
    return [image(spec.release, spec.installed, spec.root, spec.extra, reuse=reuse) for spec in PAIRS[name]]


@contextlib.contextmanager
def booted(name: str, *, reuse: bool = False) -> Iterator[Pair]:
    """Boot a pair from fresh disks. At the end the machines are switched off without a shutdown."""
    images = build(name, reuse=reuse)
    if other := running():
        raise HarnessError(f"process {other.owner} is running the pair {other.name} for this checkout")
    with contextlib.ExitStack() as stack:
        remove(_FILES)
        _FILES.mkdir()
        stack.callback(remove, _FILES)
        _SHORT.parent.mkdir(mode=0o700, exist_ok=True)
        _SHORT.unlink(missing_ok=True)
        _SHORT.symlink_to(_FILES)
        stack.callback(_SHORT.unlink)

        ports = [qemu.free_port() for _ in images]
        description = stack.enter_context(_DESCRIPTION.open("w"))
        json.dump({"name": name, "ssh_ports": ports, "owner": os.getpid()}, description)
        description.flush()
        fcntl.flock(description, fcntl.LOCK_EX)

        pair = Pair(name, ports, os.getpid())
        # The first machine has a cable to each of the others.
        cables = [[stack.enter_context(end).fileno() for end in socket.socketpair()] for _ in images[1:]]
        ends = [[near for near, _ in cables], *([far] for _, far in cables)]
        for machine, disk, own_ends, port in zip(pair, images, ends, ports, strict=True):
            spec, files = machine.spec, _SHORT / machine.name
            process = qemu.start(
                machine.number,
                files=files,
                image=disk,
                boot=boot_files(spec.release, spec.root, spec.extra),
                cpu=spec.cpu,
                cores=spec.cores,
                cmdline=spec.cmdline,
                cables=own_ends,
                ssh_port=port,
            )
            stack.callback(process.wait)
            stack.callback(process.kill)
            qmp = Path(f"{files}.qmp")
            wait_for("qemu", lambda: qmp.exists() or process.poll() is not None, pause=0.1)  # noqa: B023
            if process.poll() is not None:
                raise HarnessError(Path(f"{files}.qemu").read_text())
        stack.callback(pair.disconnect)
        try:
            pair.each(Machine.wait_until_booted)
            pair.each(Machine.name_owner)
            if reuse and PAIRS[name][0].installed == "checkout":
                pair.refresh()
            elif PAIRS[name][0].installed != "nothing":
                pair.wait_until_ready()
        except (HarnessError, AssertionError) as error:
            journals = "".join(f"\n--- {machine.name}\n{machine.journal()}" for machine in pair)
            raise HarnessError(f"the pair {name} did not start: {error}{journals}") from error
        yield pair
