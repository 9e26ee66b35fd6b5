"""restarter.py PREFIX: moves a server away, has it end, and at once takes its ports and locks, as a restart does."""

import fcntl
import socket
import subprocess
import sys

prefix = sys.argv[1]
command = [sys.executable, "/tmp/holder.py", "server", prefix]
server = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
server.stdout.readline()
subprocess.run(["migrate", str(server.pid), "2"], check=True)
print("begin", file=server.stdin, flush=True)
ports = [int(word) for word in server.stdout.readline().split()]
server.terminate()
server.wait()
for number, port in enumerate(ports):
    socket.create_server(("127.0.0.1", port)).close()
    with open(f"{prefix}{number}") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
print(len(ports), "free")
