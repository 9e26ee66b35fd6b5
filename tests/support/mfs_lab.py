"""A home directory tree and its MFS mount, in a private mount namespace.

Everything runs in a child process of the test, which holds the mount namespace, the file server, the FUSE proxy and the
mount, and dies with the test. /mnt/home is the exported tree, /mnt/away is its MFS mount, and /mnt/native is a local
tree for comparison.
"""

import contextlib
import datetime
import os
import select
import signal
import socket
import ssl
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from migrated.linux import fs_syscalls
from migrated.linux.credentials import Credentials
from migrated.mfs.client.held_requests import HeldRequests
from migrated.mfs.client.job_numbers import JobNumbers
from migrated.mfs.modes import ServerConfig
from migrated.mfs.protocol.invalidation_order import InvalidationOrder
from migrated.mfs.protocol.mount import detach, mount_fuse, open_device, show_inner_root
from migrated.mfs.protocol.request_order import RequestOrder
from migrated.mfs.protocol.sequence import Order
from migrated.mfs.server.export import Export
from migrated.mfs.server.locks import Locks
from migrated.mfs.server.standing.inherited_files import InheritedFiles
from migrated.mfs.server.standing.lookup_journal import LookupJournal
from migrated.mfs.server.undo.control import UndoControl
from migrated.mfs.server.undo.fence import FileFence
from tests.support.mfs_processes import fork_pump, fork_server

HOME = Path("/mnt/home")
NATIVE = Path("/mnt/native")
AWAY = Path("/mnt/away")
DEADLINE_S = 100.0
USER = 12345
_nested: list[bool] = []
"""Non-empty inside in_child(), so that nested children stay in the outermost child's process group."""


def eventually(condition: Callable[[], bool], what: str, deadline_s: float = 40.0) -> None:
    """Wait until `condition` holds; AssertionError with `what` when it does not in time."""
    end = time.monotonic() + deadline_s
    while not condition():
        assert time.monotonic() < end, what
        time.sleep(0.005)


class Lab:
    """One MFS connection: file server, FUSE proxy and a mount at `away`. Create it only in a child process.

    With `host_root`, the proxy reads equal files from the directory usr in it. Both ends keep their digests in its run.
    """

    def __init__(
        self,
        *,
        away: Path = AWAY,
        view: Export | None = None,
        user: int = 0,
        tls: Path | None = None,
        options: ServerConfig | None = None,
        stall_s: float | None = None,
        locks: Locks | None = None,
        directory_notices: socket.socket | None = None,
        host_root: Path | None = None,
        undo: UndoControl | None = None,
        jobs: JobNumbers | None = None,
        held: HeldRequests | None = None,
        lookups: LookupJournal | None = None,
        fence: FileFence | None = None,
        news: InvalidationOrder | None = None,
    ) -> None:
        self.away = away
        credentials = Credentials(user, user, (user,)) if user else None
        at_home, at_guest = _tls_pair(tls) if tls else _pair()
        view = view or Export(root=str(HOME), credentials=credentials)
        is_standing = options is not None and options.is_standing
        self.news = news or (InvalidationOrder() if is_standing else None)
        self.inherited = InheritedFiles() if is_standing else None
        run_dir = None if host_root is None else host_root / "run"
        self.server_pid = fork_server(
            at_home,
            view,
            options,
            locks,
            directory_notices,
            self.news,
            run_dir,
            self.inherited,
            undo,
            lookups,
            fence,
        )
        at_home.close()
        fuse_fd = open_device()
        away.mkdir(exist_ok=True)
        mount_fuse(
            fuse_fd,
            away,
            fsname="mosix",
            subtype="mosix",
            max_read=(options or ServerConfig()).max_write,
        )
        self.order = (
            RequestOrder() if is_standing else Order() if options is not None and options.writes_behind else None
        )
        self.pump_pid = fork_pump(
            fuse_fd, at_guest, stall_s=stall_s, order=self.order, host_root=host_root, jobs=jobs, held=held
        )
        os.close(fuse_fd)
        at_guest.close()
        show_inner_root(away)

    def before_job(self) -> None:
        """On a standing connection: wait as home does before it starts a job."""
        assert self.news is not None
        self.news.check_everything()
        _catch_up(self.news)

    def after_job(self) -> None:
        """Wait as the host does before it reports the end of a job."""
        assert self.order is not None
        self.order.poll()
        _catch_up(self.order)

    def server_fds(self) -> int:
        return len(os.listdir(f"/proc/{self.server_pid}/fd"))

    def close(self, *, expect: tuple[int, int] = (0, 0)) -> None:
        """Unmount, and assert that the FUSE proxy and the server then exit with the statuses in `expect`."""
        detach(self.away)
        assert wait_for(self.pump_pid) == expect[0], "the pump failed"
        assert wait_for(self.server_pid) == expect[1], "the server failed"


def _catch_up(order: Order) -> None:
    begun = order.begun
    while order.done < begun:
        assert select.select([order.changed], [], [], DEADLINE_S / 4)[0], "the flush did not complete"
        with contextlib.suppress(BlockingIOError):  # another thread has taken the wake-up
            os.read(order.changed, 4096)


def wait_for(pid: int) -> int:
    """Exit code of a child, negative for a signal."""
    done: list[int] = []

    def ended() -> bool:
        found, status = os.waitpid(pid, os.WNOHANG)
        if found:
            done.append(os.waitstatus_to_exitcode(status))
        return bool(found)

    eventually(ended, f"process {pid} did not end")
    return done[0]


def as_user(uid: int, work: Callable[[], object]) -> None:
    """Run `work` in a child with `uid` as user and group ID. Raises AssertionError if it fails."""

    def dropped() -> None:
        os.setgroups([uid])
        os.setresgid(uid, uid, uid)
        os.setresuid(uid, uid, uid)
        work()

    in_child(dropped)


def in_child(work: Callable[[], object], deadline_s: float = DEADLINE_S) -> None:
    """Run `work` in a forked child in its own process group. Raises AssertionError on failure or timeout."""
    read_fd, write_fd = os.pipe()
    pid = os.fork()
    if pid == 0:
        status = 1
        try:
            os.close(read_fd)
            if not _nested:
                os.setpgid(0, 0)
            _nested.append(True)
            work()
            status = 0
        except BaseException:
            os.write(write_fd, traceback.format_exc().encode()[-60000:])
        finally:
            os._exit(status)
    os.close(write_fd)
    text = b""
    end = time.monotonic() + deadline_s
    try:
        while True:
            ready, _, _ = select.select([read_fd], [], [], max(0.0, end - time.monotonic()))
            if not ready:
                raise AssertionError("the child did not end in time")
            part = os.read(read_fd, 65536)
            if not part:
                break
            text += part
    finally:
        os.close(read_fd)
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.kill(pid, signal.SIGKILL) if _nested else os.killpg(pid, signal.SIGKILL)
        _, status = os.waitpid(pid, 0)
    assert status == 0 or not text, text.decode()
    assert os.waitstatus_to_exitcode(status) == 0 or os.waitstatus_to_exitcode(status) == -9, text.decode()
    assert not text, text.decode()


def in_lab(tmp_path: Path, work: Callable[[], object]) -> None:
    """Run `work` in a child with private /mnt/home and /mnt/native, both backed by `tmp_path`."""
    for name in ("home", "native"):
        (tmp_path / name).mkdir()
        (tmp_path / name).chmod(0o777)

    def inside() -> None:
        os.unshare(os.CLONE_NEWNS)
        fs_syscalls.mount("none", "/", None, fs_syscalls.MS_REC | fs_syscalls.MS_PRIVATE)
        fs_syscalls.mount("none", "/mnt", "tmpfs", 0, "mode=755")
        for name in ("home", "native"):
            Path("/mnt", name).mkdir()
            fs_syscalls.mount(str(tmp_path / name), f"/mnt/{name}", None, fs_syscalls.MS_BIND)
        work()

    in_child(inside)


@contextlib.contextmanager
def mounted(**lab_arguments: object) -> Iterator[Lab]:
    """Yield a Lab and close it afterwards. Use only inside in_lab()."""
    lab = Lab(**lab_arguments)  # type: ignore[arg-type]
    try:
        yield lab
    except BaseException:
        for pid in (lab.pump_pid, lab.server_pid):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        raise
    lab.close()


def _pair() -> tuple[socket.socket, socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        client = socket.create_connection(listener.getsockname(), timeout=20)
        server, _ = listener.accept()
    for end in (client, server):
        end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return server, client


def _tls_pair(certificate: Path) -> tuple[ssl.SSLSocket, ssl.SSLSocket]:
    server_context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server_context.minimum_version = ssl.TLSVersion.TLSv1_3
    server_context.load_cert_chain(certificate)
    client_context = ssl.create_default_context(cafile=str(certificate))
    client_context.minimum_version = ssl.TLSVersion.TLSv1_3
    server, client = _pair()
    wrapped: list[ssl.SSLSocket] = []
    server.settimeout(20)
    thread = threading.Thread(target=lambda: wrapped.append(server_context.wrap_socket(server, server_side=True)))
    thread.start()
    try:
        at_guest = client_context.wrap_socket(client, server_hostname="home.test")
    finally:
        thread.join()
    return wrapped[0], at_guest


def make_certificate(path: Path) -> Path:
    """A self-signed certificate for home.test with its key, in one PEM file."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "home.test")])
    now = datetime.datetime.now(datetime.UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(days=1))
        .not_valid_after(now + datetime.timedelta(days=1))
        .add_extension(x509.SubjectAlternativeName([x509.DNSName("home.test")]), critical=False)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .sign(key, hashes.SHA256())
    )
    pem = certificate.public_bytes(serialization.Encoding.PEM) + key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )
    path.write_bytes(pem)
    return path
