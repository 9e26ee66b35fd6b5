"""`serve DIRECTORY` runs many unix socket servers; `call DIRECTORY` connects to them.

The client connects to one after another between its first and second line of input, and reports those that did not
answer.
"""

import resource
import socket
import sys
import threading
from selectors import EVENT_READ, DefaultSelector

COUNT = 900
PAUSE_S = 0.002


def serve(directory: str) -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, (2 * COUNT, 2 * COUNT))
    selector = DefaultSelector()
    for number in range(COUNT):
        listener = socket.socket(socket.AF_UNIX)
        listener.bind(f"{directory}/{number}")
        listener.listen()
        selector.register(listener, EVENT_READ)
    print("ready", flush=True)
    while True:
        for key, _ in selector.select():
            called, _ = key.fileobj.accept()
            called.sendall(called.recv(10).upper())
            called.close()


def call(directory: str, is_over: threading.Event, failures: list[str]) -> None:
    for number in numbers:
        if is_over.wait(PAUSE_S):
            return
        with socket.socket(socket.AF_UNIX) as calling:
            try:
                calling.connect(f"{directory}/{number}")
                calling.sendall(b"hello")
                answer = calling.recv(10)
            except OSError as error:
                failures.append(f"{number}: {error}")
            else:
                if answer != b"HELLO":
                    failures.append(f"{number}: {answer!r}")
    failures.append("there were not enough servers")


if sys.argv[1] == "serve":
    serve(sys.argv[2])
print("ready", flush=True)
numbers = iter(range(COUNT))
while sys.stdin.readline():
    is_over, failures = threading.Event(), list[str]()
    calling = threading.Thread(target=call, args=(sys.argv[2], is_over, failures))
    calling.start()
    print("calls", flush=True)
    sys.stdin.readline()
    is_over.set()
    calling.join()
    print(failures, flush=True)
