"""Passes a pipe to its own listener, as the client of a fork server does.  own_client.py PATH

Obeys one command per line.  After "settle" it has a child.
After "send" it waits for the file PATH.go, sends, and creates PATH.sent.
"""

import os
import socket
import subprocess
import sys
import time

PATH = sys.argv[1]
listener = socket.socket(socket.AF_UNIX)
listener.bind(PATH)
listener.listen()
print("ready", flush=True)
for word in map(str.strip, sys.stdin):
    if word == "settle":
        child = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
        print("done", flush=True)
    elif word == "send":
        print("waiting", flush=True)
        while not os.path.exists(f"{PATH}.go"):
            time.sleep(0.01)
        reader, writer = os.pipe()
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(PATH)
            socket.send_fds(client, [b"x"], [writer])
        os.close(writer)
        os.rename(f"{PATH}.go", f"{PATH}.sent")
    elif word == "receive":
        with listener.accept()[0] as server:
            (writer,) = socket.recv_fds(server, 1, 1)[1]
        os.write(writer, b"through")
        os.close(writer)
        answer = os.read(reader, 100)
        os.close(reader)
        print(answer.decode(), flush=True)
os.unlink(PATH)
os.unlink(f"{PATH}.sent")
