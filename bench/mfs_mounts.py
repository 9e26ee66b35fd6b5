"""The file systems that `bench.mfs` compares. Each exposes this machine's whole tree, on a fresh mount below `base`."""

from __future__ import annotations

import contextlib
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec

from migrated.clusterfs.client_main import ClientSpec
from migrated.clusterfs.server_main import ServerSpec
from migrated.linux.credentials import Credentials
from migrated.mfs.modes import ServerConfig, ServerMode
from migrated.mfs.server.export import Export
from migrated.mfs.server.locks import Locks
from omprotocol import cluster_key
from tests.support.mfs_lab import Lab, eventually, make_certificate

NOBODY = 65534
SSH_PORT, MFS_PORT = 2222, 723
_SOURCES = Path(__file__).resolve().parents[1]


@contextlib.contextmanager
def native(base: Path) -> Iterator[Path]:
    yield Path("/")


@contextlib.contextmanager
def away(base: Path) -> Iterator[Path]:
    lab = Lab(
        away=base / "away",
        view=Export(credentials=Credentials(NOBODY, NOBODY)),
        tls=make_certificate(base / "certificate"),
        options=ServerConfig(ServerMode.BODY),
        locks=Locks(),
    )
    try:
        yield lab.away
    finally:
        lab.close()


@contextlib.contextmanager
def cluster(base: Path) -> Iterator[Path]:
    spec = ClientSpec(node=1, port=MFS_PORT, mount_point=f"{base}/cluster", run_dir=str(base), etc_dir=str(base))
    spec.nodes_file.parent.mkdir(exist_ok=True)
    spec.nodes_file.write_text('{"2": "127.0.0.1"}')
    with _running("client_main", spec):
        # the other file systems are also connected before timing starts
        eventually((base / "cluster/2").exists, "no connection")
        yield base / "cluster/2"


def cluster_server(base: Path) -> contextlib.AbstractContextManager[None]:
    cluster_key.make(base / "cluster.key")
    spec = ServerSpec(node=2, address="127.0.0.1", port=MFS_PORT, etc_dir=str(base), same_people=True)
    return _running("server_main", spec)


@contextlib.contextmanager
def _running(module: str, spec: msgspec.Struct) -> Iterator[None]:
    quiet = "import logging; logging.disable(logging.INFO)"
    words = [sys.executable, "-c", f"{quiet}; from migrated.clusterfs.{module} import main; main()"]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=_SOURCES) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            process.stdin.write(msgspec.json.encode(spec))
            process.stdin.close()
            process.stdout.readline()
            yield
        finally:
            process.terminate()


@contextlib.contextmanager
def sshfs(base: Path) -> Iterator[Path]:
    point = base / "sshfs"
    point.mkdir(exist_ok=True)
    options = [
        f"port={SSH_PORT}",
        f"IdentityFile={base}/key",
        "StrictHostKeyChecking=no",
        "UserKnownHostsFile=/dev/null",
        "LogLevel=ERROR",
        "allow_other",
        "default_permissions",
        "follow_symlinks",
    ]
    words = ["sshfs", "root@127.0.0.1:/", str(point)]
    subprocess.run([*words, *[word for option in options for word in ("-o", option)]], check=True)
    try:
        yield point
    finally:
        subprocess.run(["umount", str(point)], check=True)


@contextlib.contextmanager
def ssh_server(base: Path) -> Iterator[None]:
    for name in ("host", "key"):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(base / name)], check=True)
    shutil.copy(base / "key.pub", base / "authorized")
    Path("/run/sshd").mkdir(mode=0o755, exist_ok=True)
    options = [
        f"Port={SSH_PORT}",
        "ListenAddress=127.0.0.1",
        f"HostKey={base}/host",
        f"AuthorizedKeysFile={base}/authorized",
        "PermitRootLogin=yes",
        "StrictModes=no",
        "UsePAM=no",
        f"PidFile={base}/sshd.pid",
        f"Subsystem=sftp setpriv --reuid={NOBODY} --regid={NOBODY} --clear-groups /usr/lib/openssh/sftp-server",
    ]
    words = ["/usr/sbin/sshd", "-D", "-e", "-f", "/dev/null"]
    server = subprocess.Popen(
        [*words, *[word for option in options for word in ("-o", option)]], stderr=subprocess.DEVNULL
    )
    try:
        for _ in range(200):
            with contextlib.suppress(OSError):
                socket.create_connection(("127.0.0.1", SSH_PORT), timeout=5).close()
                break
            time.sleep(0.05)
        yield
    finally:
        server.send_signal(signal.SIGTERM)
        server.wait(timeout=20)
