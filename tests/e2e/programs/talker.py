"""Keeps a TCP connection, a listening socket and a UDP socket, and uses each when it is told to."""

import socket
import sys

sockets: dict[str, socket.socket] = {}


def answer(word: str) -> str:
    command, *rest = word.split()
    if command == "call":
        sockets["call"] = socket.create_connection((rest[0], int(rest[1])), timeout=60)
        return "{}:{}".format(*sockets["call"].getsockname())
    if command == "say":
        sockets["call"].sendall(rest[0].encode())
        return sockets["call"].recv(100).decode()
    if command == "hang-up":
        sockets.pop("call").close()
        return "hung up"
    if command == "listen":
        sockets["listen"] = socket.create_server(("0.0.0.0", int(rest[0])))
        return f"listening at {sockets['listen'].getsockname()[1]}"
    if command == "accept":
        client, address = sockets["listen"].accept()
        with client:
            client.sendall(client.recv(100).upper())
        return address[0]
    if command == "datagram":
        sock = sockets.setdefault("datagram", socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
        sock.settimeout(60)
        sock.sendto(rest[2].encode(), (rest[0], int(rest[1])))
        data, address = sock.recvfrom(100)
        return f"{data.decode()} {address[0]}"
    return f"unknown {word}"


print("ready", flush=True)
for line in sys.stdin:
    print(answer(line), flush=True)
