"""Echo server on TCP and UDP port 7000.  Replies include the peer's address; each new peer is printed."""

import socket
import threading


def serve(client: socket.socket, peer: str) -> None:
    while data := client.recv(100):
        client.sendall(data + b"@" + peer.encode())
    print(f"{peer} ended", flush=True)


def answer_datagrams() -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.bind(("0.0.0.0", 7000))
        while True:
            data, address = sock.recvfrom(100)
            sock.sendto(data + b"@" + address[0].encode(), address)


threading.Thread(target=answer_datagrams, daemon=True).start()
server = socket.create_server(("0.0.0.0", 7000))
print("ready", flush=True)
while True:
    client, address = server.accept()
    threading.Thread(target=serve, args=(client, "{}:{}".format(*address)), daemon=True).start()
