"""Rows of other groups, run by a program that forks a child on each node and comes home as a local guest."""

import fcntl
import importlib
import os
import subprocess
import threading

import steps
from steps import bar_restore_in_place, main, row, turns


def with_children(group: str, name: str) -> None:
    children = []
    go_on = steps.go_on

    def go_on_with_another() -> bool:
        is_wanted = go_on()
        bar_restore_in_place()
        children.append(subprocess.Popen("cat", stdin=subprocess.PIPE, stdout=subprocess.DEVNULL))
        return is_wanted

    steps.go_on = go_on_with_another
    getattr(importlib.import_module(group), name)()


@row("files of O_TMPFILE, open and mapped")
def tmpfile() -> None:
    with_children("paths", "tmpfile")


@row("its terminal keeps its name", "terminal shell")
def terminal() -> None:
    with_children("terminals", "canonical")


@row("a listening unix socket keeps its name")
def listening() -> None:
    with_children("sockets", "unix_listening")


@row("with a lock that it has taken there, it goes away again when it has given that back")
def locked() -> None:
    children = []
    for _ in turns():
        bar_restore_in_place()
        children.append(subprocess.Popen("cat", stdin=subprocess.PIPE, stdout=subprocess.DEVNULL))
        if len(children) == 2:
            lock = os.open("lock", os.O_RDWR | os.O_CREAT)
            fcntl.flock(lock, fcntl.LOCK_EX)
            threading.Timer(1.0, os.close, [lock]).start()


if __name__ == "__main__":
    main()
