"""A resumable stream delivers every byte once, wherever in a write its connection breaks."""

import os
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor

import pytest

from migrated.linux.resumable_stream import ResumableStream
from omprotocol.certificates import Identity, client_context, node_name, server_context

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


@pytest.mark.parametrize("noticed_by", ["send", "receive"])
def test_a_write_that_was_delivered_in_part_is_completed_on_the_new_connection(noticed_by):
    first, second = tls_pair(), tls_pair()
    sender = ResumableStream(first[0], lambda: second[0], leads=True)
    receiver = ResumableStream(first[1], lambda: second[1], leads=False)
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
