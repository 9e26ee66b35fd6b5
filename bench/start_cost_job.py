"""Starts the programs of `bench/start_cost.py`.  It runs in node 1, reads one order a line, and answers with a number.

Its argument is the number of the host.

["run", [ARGV...]]       start each on the host and wait for it; the answer is the CPU time used before the execs
["hold", [ARGV...]]      the same without waiting for them
["time", [PATH, PATH]]   how many seconds longer the first program takes than the second, as a median
"""

import json
import os
import statistics
import sys
import time

from omprotocol.control import request

_TIMED_EXECS = 500


def place(argv: list[str]) -> tuple[int, float]:
    """Start a program on the host as `mosrun` does.  Returns its PID, and the CPU time that it took to ask for that."""
    reader, writer = os.pipe()
    if (pid := os.fork()) == 0:
        request("process.place", {"to": int(sys.argv[1]), "program": os.path.realpath(argv[0])})
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        os.write(writer, str(time.process_time()).encode())
        os.execv(argv[0], argv)
    os.close(writer)
    with open(reader) as told:
        return pid, float(told.read())


def run(commands: list[list[str]]) -> float:
    """Raises RuntimeError if a command fails."""
    asking_s = 0.0
    for argv in commands:
        pid, cpu_s = place(argv)
        asking_s += cpu_s
        if status := os.waitpid(pid, 0)[1]:
            raise RuntimeError(f"{argv} has ended with the wait status {status}")
    return asking_s


def hold(commands: list[list[str]]) -> float:
    return sum(place(argv)[1] for argv in commands)


def delay_s(programs: list[str]) -> float:
    def seconds(program: str) -> float:
        began = time.perf_counter()
        os.waitpid(os.posix_spawn(program, [program], {}), 0)
        return time.perf_counter() - began

    first, second = zip(*([seconds(program) for program in programs] for _ in range(_TIMED_EXECS)), strict=True)
    return statistics.median(first) - statistics.median(second)


if __name__ == "__main__":
    for line in sys.stdin:
        order, argument = json.loads(line)
        print({"run": run, "hold": hold, "time": delay_s}[order](argument), flush=True)
