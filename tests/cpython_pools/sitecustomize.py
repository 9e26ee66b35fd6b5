"""Runs in the Python under test.  A new multiprocessing.Process, and its parent, wait until the runner has moved it."""

import os
import select
import time
from multiprocessing.process import BaseProcess

_start, _bootstrap = BaseProcess.start, BaseProcess._bootstrap


def start(self):
    _start(self)
    while not os.path.exists(f"/tmp/children/{self.pid}.moved") and not select.select([self.sentinel], [], [], 0.05)[0]:
        pass


def bootstrap(self, *arguments, **options):
    os.mkdir(f"/tmp/children/{os.getpid()}.new")
    while not os.path.exists(f"/tmp/children/{os.getpid()}.moved"):
        time.sleep(0.05)
    return _bootstrap(self, *arguments, **options)


BaseProcess.start, BaseProcess._bootstrap = start, bootstrap
