"""A resumable stream delivers every byte once, wherever in a write its connection breaks."""

import os
import signal
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor

import pytest

from migrated.linux.poll import readable
from migrated.linux.resumable_stream import ResumableStream
from migrated.linux.syscalls import set_parent_death_signal
from migrated.mfs.modes import ServerConfig, ServerMode
from migrated.mfs.protocol.fuse_constants import ROOT_ID, Notify, Opcode
from migrated.mfs.protocol.fuse_structs import REPLY_HEADER
from migrated.mfs.protocol.fuse_wire import request
from migrated.mfs.server.export import Export
from migrated.mfs.server.server import serve
from omprotocol.certificates import Identity, client_context, node_name, server_context
from tests.support.mfs_lab import HOME, in_lab

KEY = bytes(32)
WRITE_BYTES = 400_000


def tls_pair():
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as thread:
        plain = socket.create_connection(listener.getsockname(), 30)
        context = server_context(Identity.create(KEY, 2))
        server = thread.submit(context.wrap_socket, listener.accept()[0], server_side=True)
        client = client_context(Identity.create(KEY, 1)).wrap_socket(plain, server_hostname=node_name(2))
        return client, server.result(30)


def receive(stream, count):
    room = memoryview(bytearray(count))
    at = 0
    while at < count:
        at += stream.recv_into(room[at:])
    return bytes(room)


def test_a_broken_connection_leaves_the_others_of_its_thread_alone():
    (broken, peer), (healthy, other) = tls_pair(), tls_pair()
    with broken, peer, healthy, other:
        with socket.socket(fileno=os.dup(broken.fileno())) as plain:
            plain.shutdown(socket.SHUT_RDWR)
        with pytest.raises(OSError):
            broken.sendall(b"lost")
        healthy.settimeout(0)
        with pytest.raises(ssl.SSLWantReadError):
            healthy.recv(1)


@pytest.mark.parametrize("noticed_by", ["send", "receive"])
def test_a_write_that_was_delivered_in_part_is_completed_on_the_new_connection(noticed_by):
    first, second = tls_pair(), tls_pair()
    sender = ResumableStream(first[0], [second[0]].pop, leads=True)
    receiver = ResumableStream(first[1], [second[1]].pop, leads=False)
    first[0].setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 32 << 10)
    first[1].setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32 << 10)
    data = memoryview(os.urandom(8 << 20))
    sender.settimeout(0)
    with pytest.raises(ssl.SSLWantWriteError):
        sender.send(data[:WRITE_BYTES])
    receiver.settimeout(30)
    early = receive(receiver, 1)
    with socket.socket(fileno=os.dup(first[0].fileno())) as plain:
        plain.shutdown(socket.SHUT_RDWR)
    sender.settimeout(30)

    def receive_rest():
        interrupted = receive(receiver, WRITE_BYTES - 1)
        receiver.sendall(b"!")
        return interrupted + receive(receiver, len(data) - WRITE_BYTES)

    with ThreadPoolExecutor(1) as thread:
        rest = thread.submit(receive_rest)
        if noticed_by == "receive":
            assert receive(sender, 1) == b"!"
        sender.sendall(data)
        assert early + rest.result(30) == data
    sender.close()
    receiver.close()


@pytest.mark.root
def test_a_file_server_goes_on_with_its_own_work_after_a_reconnection(tmp_path):
    """It must not wait for the next request: invalidations, for example, are due without one."""

    def work():
        first, second = tls_pair(), tls_pair()
        home = ResumableStream(first[0], [second[0]].pop, leads=True)
        host = ResumableStream(first[1], [second[1]].pop, leads=False)
        (HOME / "file").touch()
        if os.fork() == 0:
            try:
                set_parent_death_signal(signal.SIGKILL)
                serve(home, Export(root=str(HOME)), ServerConfig(ServerMode.BODY, cache_s=600.0))
            finally:
                os._exit(0)

        def next_header():
            header = REPLY_HEADER.unpack(receive(host, REPLY_HEADER.size))
            receive(host, header.length - REPLY_HEADER.size)
            return header

        host.sendall(request(Opcode.LOOKUP, 2, ROOT_ID, b"file\0"))
        assert next_header()[1:] == (0, 2)
        with socket.socket(fileno=os.dup(first[1].fileno())) as plain:
            plain.shutdown(socket.SHUT_RDWR)
        host.settimeout(0)
        with pytest.raises(ssl.SSLWantReadError):
            receive(host, 1)
        (HOME / "file").chmod(0o600)
        assert readable([host.fileno()], 60)
        host.settimeout(60)
        assert next_header().error == Notify.INVAL_INODE

    in_lab(tmp_path, work)
