"""Checks that moves change no flag, option or name of its unix sockets, pipes and terminals.

Its parent stays at home and holds the other ends.  The child prints its PID, and then answers each line with the list
of what differs from its record.  After "set" and "unset" it changes all settings, and after "open" it makes more
descriptors.  After "settle" it has a child of its own.
"""

import contextlib
import fcntl
import os
import pty
import socket
import struct
import subprocess
import sys
import tempfile

os.chdir(tempfile.mkdtemp())
NUMBERS = {"SNDBUF": 30000, "RCVBUF": 20000, "RCVLOWAT": 3, "PRIORITY": 2, "KEEPALIVE": 1, "REUSEADDR": 1}
OPTIONS = {
    **{name: (getattr(socket, f"SO_{name}"), struct.pack("i", value)) for name, value in NUMBERS.items()},
    "TIMESTAMP": (29, struct.pack("i", 1)),
    "PEEK_OFF": (42, struct.pack("i", 0)),
    "LINGER": (socket.SO_LINGER, struct.pack("ii", 1, 5)),
    "RCVTIMEO": (socket.SO_RCVTIMEO, struct.pack("ll", 70, 0)),
    "SNDTIMEO": (socket.SO_SNDTIMEO, struct.pack("ll", 80, 0)),
}
FLAGS = os.O_NONBLOCK | os.O_APPEND
ADDRESSES = {"path": os.path.abspath("server"), "relative": "near", "abstract": f"\0settings-{os.getpid()}"}
held, record, others = {}, {}, []


def bound(address):
    sock = socket.socket(socket.AF_UNIX)
    sock.bind(address)
    sock.listen()
    return sock


def connected(address, name=None):
    sock = socket.socket(socket.AF_UNIX)
    if name is not None:
        sock.bind(name)
    sock.connect(address)
    return sock


def state(one):
    fd = one if isinstance(one, int) else one.fileno()
    found = {"flags": fcntl.fcntl(fd, fcntl.F_GETFL) & (FLAGS | os.O_ACCMODE), "inheritable": os.get_inheritable(fd)}
    if isinstance(one, socket.socket):
        found |= {name: one.getsockopt(socket.SOL_SOCKET, number, 16) for name, (number, _) in OPTIONS.items()}
        found["name"], found["peer"] = one.getsockname(), None
        with contextlib.suppress(OSError):
            found["peer"] = one.getpeername()
        if not one.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
            found["peer's user"] = struct.unpack("3i", one.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[1:]
    return found


def change(one, *, is_set, may_peek):
    fd = one if isinstance(one, int) else one.fileno()
    fcntl.fcntl(fd, fcntl.F_SETFL, FLAGS if is_set else 0)
    os.set_inheritable(fd, is_set)
    for name, (number, value) in OPTIONS.items() if isinstance(one, socket.socket) else ():
        unset = {"PEEK_OFF": struct.pack("i", -1), "LINGER": struct.pack("ii", 1, 6)}.get(name, bytes(len(value)))
        one.setsockopt(socket.SOL_SOCKET, number, value if is_set and (may_peek or name != "PEEK_OFF") else unset)


def open_more(turn):
    made = {f"client of {name}": connected(address) for name, address in ADDRESSES.items() if name != "abstract"}
    made["own pair"], made["own pair's other end"] = socket.socketpair()
    made["own reader"], made["own writer"] = os.pipe()
    if not turn:  # on a host it would come home for these
        made["listener"] = bound(os.path.abspath("listener"))
        made["own client"] = connected(made["listener"].getsockname())
        made["own server"] = made["listener"].accept()[0]
    made["unconnected"] = socket.socket(socket.AF_UNIX)
    for name, one in made.items():
        held[f"{name} {turn}"], record[f"{name} {turn}"] = one, state(one)
    wanted = {"client of path": ADDRESSES["path"], "client of relative": ADDRESSES["relative"]}
    for name, address in wanted.items():
        record[f"{name} {turn}"]["peer"] = address
        record[f"{name} {turn}"]["peer's user"] = (os.getuid(), os.getgid())


def obey():
    record.update({name: state(one) for name, one in held.items()})
    open_more(0)
    print("ready", os.getpid(), sep="\n", flush=True)
    for turn, word in enumerate(map(str.strip, sys.stdin), 1):
        if word == "open":
            open_more(turn)
        now = {name: state(one) for name, one in held.items()}
        print(
            [
                f"{name}: {key} {now[name][key]!r}"
                for name in held
                for key in now[name]
                if now[name][key] != record[name][key]
            ],
            flush=True,
        )
        if word == "settle":
            others.append(subprocess.Popen(["cat"], stdin=subprocess.PIPE))
        for name, one in held.items() if word in ("set", "unset") else ():
            change(one, is_set=word == "set", may_peek=name.startswith("own"))
            record[name] |= {
                key: value for key, value in state(one).items() if key not in ("name", "peer", "peer's user")
            }


servers = {name: bound(address) for name, address in ADDRESSES.items()}
others += servers.values()
held["client of abstract"] = connected(ADDRESSES["abstract"])
others.append(servers["abstract"].accept()[0])
for name, address in ADDRESSES.items():
    others.append(connected(address, name="" if name == "abstract" else f"caller-{name}"))
    held[f"server at {name}"] = servers[name].accept()[0]
for kind in (socket.SOCK_STREAM, socket.SOCK_SEQPACKET):
    held[kind.name], other = socket.socketpair(socket.AF_UNIX, kind)
    others.append(other)
(held["reader"], writer), (reader, held["writer"]), (master, held["terminal"]) = os.pipe(), os.pipe(), pty.openpty()
others += [writer, reader, master]
child = os.fork()
for one in held.values() if child else others:
    os.close(one) if isinstance(one, int) else one.close()
if not child:
    obey()
    sys.exit()
servers["path"].settimeout(0.05), servers["relative"].settimeout(0.05)
while not (ended := os.waitpid(child, os.WNOHANG))[0]:
    for name in ("path", "relative"):
        with contextlib.suppress(TimeoutError):
            others.append(servers[name].accept()[0])
sys.exit(os.waitstatus_to_exitcode(ended[1]))
