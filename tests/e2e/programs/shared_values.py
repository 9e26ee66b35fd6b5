"""A pool with one worker and some shared values.  Argument: the start method.

Each input line is `parent CODE` or `worker CODE`, and is answered with the value of the code's last expression.
"""

import ctypes
import multiprocessing
import os
import sys

NAMES = {"os": os}


class Point(ctypes.Structure):
    _fields_ = (("x", ctypes.c_double), ("y", ctypes.c_short), ("flags", ctypes.c_int, 3))


def take(values):
    NAMES.update(values)


def add(times):
    for _ in range(times):
        with NAMES["count"].get_lock():
            NAMES["count"].value += 1


def run(code):
    statements, _, expression = code.rpartition("; ")
    try:
        exec(statements, NAMES)
        return repr(eval(expression, NAMES | {"add": add}))
    except Exception as error:
        return repr(error)


if __name__ == "__main__":
    context = multiprocessing.get_context(sys.argv[1])
    shared = {
        "count": context.Value("i", 0),
        "numbers": context.Array("d", range(3000)),
        "text": context.Array("c", b"abcdef"),
        "point": context.Value(Point, 1.5, 2, 3),
    }
    take(shared)
    with context.Pool(1, take, [shared]) as pool:
        print("ready", flush=True)
        for line in sys.stdin:
            where, code = line.strip().split(" ", 1)
            print(run(code) if where == "parent" else pool.apply(run, [code]), flush=True)
