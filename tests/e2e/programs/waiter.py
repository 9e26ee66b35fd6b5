"""Writes its PID to /tmp/waiter.pid and waits for /tmp/waiter.go, without reading its input."""

import os
import time

with open("/tmp/waiter.pid.new", "w") as file:
    file.write(str(os.getpid()))
os.rename("/tmp/waiter.pid.new", "/tmp/waiter.pid")
while not os.path.exists("/tmp/waiter.go"):
    time.sleep(0.05)
