"""The CPU time that a compiler's file traffic costs on standing MFS connections.

    python -m bench.mfs_standing [--hosts N] [--rounds N] [--no-copies] [-- GCC_OPTION...]

Each source file of Lua is compiled by a job whose whole root, /usr included, is MFS over TLS. The jobs go to the hosts
in turn, two at a time. With --no-copies, no file is read from the host's disk, as if all contents differed.
The figures are CPU times, so they hardly depend on the machine's load. Needs root and /dev/fuse.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import subprocess
import tempfile
import time
from collections import deque
from collections.abc import Iterator, Sequence
from pathlib import Path

from bench.mfs_mounts import NOBODY
from bench.projects import source_of
from migrated.linux import fs_syscalls
from migrated.linux.credentials import Credentials
from migrated.mfs.modes import ServerConfig, ServerMode
from migrated.mfs.server.export import Export
from migrated.mfs.server.locks import Locks
from tests.support.mfs_lab import Lab, make_certificate

OPTIONS = ServerConfig(ServerMode.STANDING)
BUILD = Path("/mnt/lua")
JOBS_AT_ONCE = 2


def cpu_ms(pid: int) -> float:
    return sum(int(file.read_text().split()[0]) for file in Path(f"/proc/{pid}/task").glob("*/schedstat")) / 1e6


@contextlib.contextmanager
def connection(number: int, certificate: Path, *, has_copies: bool) -> Iterator[Lab]:
    view, root = Export(credentials=Credentials(NOBODY, NOBODY)), Path("/") if has_copies else None
    lab = Lab(away=Path(f"/run/{number}"), view=view, tls=certificate, options=OPTIONS, locks=Locks(), host_root=root)
    try:
        yield lab
    finally:
        lab.close()


def compile_all(title: str, labs: Sequence[Lab], sources: Sequence[Path], options: Sequence[str]) -> None:
    """Run one job for each source file, and print the CPU time per job."""
    before = [(cpu_ms(lab.server_pid), cpu_ms(lab.pump_pid)) for lab in labs]
    running: deque[tuple[Lab, subprocess.Popen[bytes]]] = deque()

    def finish_one() -> None:
        lab, job = running.popleft()
        if job.wait():
            raise subprocess.CalledProcessError(job.returncode, job.args)
        lab.after_job()
        if lab.news is not None and all(other is not lab for other, _ in running):
            lab.news.rest()

    for lab, source in zip(itertools.cycle(labs), sources):
        if len(running) == JOBS_AT_ONCE:
            finish_one()
        source.with_suffix(".o").unlink(missing_ok=True)
        lab.before_job()
        enter = ["unshare", f"--root={lab.away}", f"--wd={source.parent}", f"-S{NOBODY}", f"-G{NOBODY}"]
        command = [*enter, "gcc", "-O2", "-DLUA_USE_LINUX", *options, "-c", source.name]
        running.append((lab, subprocess.Popen(command, env={"PATH": "/usr/bin", "TMPDIR": "/mnt/tmp"})))
    while running:
        finish_one()
    server_ms = sum(cpu_ms(lab.server_pid) - then for lab, (then, _) in zip(labs, before, strict=True))
    proxy_ms = sum(cpu_ms(lab.pump_pid) - then for lab, (_, then) in zip(labs, before, strict=True))
    print(f"{title:<24} file server {server_ms / len(sources):6.1f} ms   proxy {proxy_ms / len(sources):6.1f} ms")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--hosts", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--no-copies", action="store_true")
    parser.add_argument("options", nargs="*")
    arguments = parser.parse_args()
    tarball = source_of("lua5.4").resolve()
    with tempfile.TemporaryDirectory() as disk, contextlib.ExitStack() as stack:
        fs_syscalls.unshare(fs_syscalls.CLONE_NEWNS)
        fs_syscalls.mount("none", "/", None, fs_syscalls.MS_REC | fs_syscalls.MS_PRIVATE)
        fs_syscalls.mount(disk, "/mnt", None, fs_syscalls.MS_BIND)
        fs_syscalls.mount("none", "/run", "tmpfs", 0, "mode=755")
        unpack = f"mkdir tmp {BUILD} && tar -xf {tarball} -C {BUILD} --strip-components=1 && chown -R {NOBODY} ."
        subprocess.run(unpack, shell=True, check=True, cwd="/mnt")
        time.sleep(2)  # files that have just been written get no lease
        certificate, sources = make_certificate(Path("/run/certificate")), sorted(BUILD.glob("src/*.c"))
        labs = [
            stack.enter_context(connection(number, certificate, has_copies=not arguments.no_copies))
            for number in range(arguments.hosts)
        ]
        compile_all("first job of all", labs[:1], sources[:1], arguments.options)
        if labs[1:]:
            compile_all("first job on other hosts", labs[1:], sources[1 : len(labs)], arguments.options)
        for number in range(1, arguments.rounds + 1):
            compile_all(f"build {number}", labs, sources, arguments.options)


if __name__ == "__main__":
    main()
