"""Reports when its input is readable, but never reads it.  Exits at SIGUSR1."""

import os
import select
import signal
import sys

signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
print(os.getpid(), "is ready", file=sys.stderr)
is_said = False
while not signal.sigtimedwait({signal.SIGUSR1}, 0.01):
    if not is_said and (is_said := bool(select.select([0], [], [], 0)[0])):
        print("keys have come", file=sys.stderr)
