"""At SIGUSR1 it uses the network, which a placed job has only at home. At the next one it exits with 7."""

import os
import signal
import socket
import sys

signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
print("waiting", flush=True)
signal.sigwait({signal.SIGUSR1})
with socket.create_server(("127.0.0.1", 0)):
    print("exe", os.readlink("/proc/self/exe"), flush=True)
signal.sigwait({signal.SIGUSR1})
sys.exit(7)
