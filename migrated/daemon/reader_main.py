"""A reader: the helper that examines processes for one request of a client, at the priority of an ordinary program.

Its specification is the path of a file in the daemon's memory, which holds a pickled function.  It appends the pickled
result, or MosixError, and exits.  The daemon may kill it at any moment (`omdiscd.io.readers`).
"""

import os
import pickle
import sys

from migrated.linux.spawn import tell_pid
from omprotocol.errors import MosixError


def main() -> int:
    """Print this reader's PID, and call the function."""
    with open(sys.stdin.read(), "r+b") as exchange:  # the daemon keeps that path valid until it has the PID
        if not tell_pid():
            return 1
        os.setpriority(os.PRIO_PROCESS, 0, max(0, os.getpriority(os.PRIO_PROCESS, 0)))
        reading = pickle.load(exchange)
        try:
            outcome = reading()
        except MosixError as error:
            outcome = MosixError.from_wire(error.to_wire())  # a subclass has other arguments, and cannot be unpickled
        pickle.dump(outcome, exchange)
    return 0
