"""Uses queues with one child, whose PID it prints.  Each line of input names a case, and is answered with "right".

The child calls the functions that it gets from `orders`, and puts what they return or raise into `answers`.
"""

import concurrent.futures
import multiprocessing
import os
import pickle
import queue
import select
import signal
import sys
import time

STALL_S = 1.2
"""Longer than home waits for the rest of a message."""
orders, answers, ending, unread = (multiprocessing.SimpleQueue() for _ in range(4))
counted = multiprocessing.Queue(4)


def serve():
    ending._writer.close()
    unread._reader.close()
    sys.stdout.write(f"ready\n{os.getpid()}\n")
    sys.stdout.flush()
    while True:
        function, *arguments = orders.get()
        try:
            answer = function(*arguments)
        except (queue.Empty, EOFError, BrokenPipeError) as error:
            answer = type(error)
        answers.put(answer)


def in_child(*order):
    orders.put(order)
    return answers.get()


def take(*arguments):
    return counted.get(*arguments)


def idle():
    """Without the help of home, the child would hold the lock while it waits."""
    assert in_child(abs, -1) == 1
    time.sleep(0.3)
    assert orders._rlock.acquire(False)
    orders._rlock.release()


def take_among_greenlets():
    """gevent replaces select, and runs other greenlets in it."""
    original = select.select

    def switch(*_arguments):
        select.select = original
        answers.put("switched")

    select.select = switch
    return take(True, 20)


def time_outs():
    assert in_child(take_among_greenlets) == "switched"
    counted.put("green")
    assert answers.get() == "green"
    assert in_child(take, False) is queue.Empty
    began = time.monotonic()
    assert in_child(take, True, 0.2) is queue.Empty
    assert time.monotonic() - began >= 0.2
    counted.put("late")
    assert counted.get() == "late"
    counted.put("locked")
    with counted._rlock:
        assert in_child(take, True, 0.1) is queue.Empty
    assert in_child(take, True, 100) == "locked"
    assert counted.qsize() == 0


def sizes():
    for size in (0, 1 << 16, (12 << 20) - 100, 12 << 20):
        counted.put(data := os.urandom(size))
        assert in_child(take) == data
        assert counted.qsize() == 0


def slow_writer():
    payload = pickle.dumps((abs, -2))
    message = len(payload).to_bytes(4, "big") + payload
    os.write(orders._writer.fileno(), message[:10])
    time.sleep(STALL_S)
    os.write(orders._writer.fileno(), message[10:])
    assert answers.get() == 2


def slow_reader():
    orders.put((bytes, data := os.urandom(200_000)))
    answers._reader.poll(None)
    time.sleep(STALL_S)
    assert answers.get() == data


def take_in_threads(count):
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        return sorted(pool.map(take, [True] * count))


def threads():
    orders.put((take_in_threads, 40))
    for number in range(40):
        counted.put(number)
    assert answers.get() == list(range(40))


def take_after_an_exception():
    """On a slow link, the signal comes while home is taking the message."""
    signal.signal(signal.SIGALRM, signal.default_int_handler)
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.03)
        take()
    except KeyboardInterrupt:
        return take(False)
    return "not interrupted"


def interrupted():
    counted.put("kept")
    counted._reader.poll(None)
    assert in_child(take_after_an_exception) == "kept"
    assert in_child(take, False) is queue.Empty


def ends():
    orders.put((eval, "ending.get()"))
    time.sleep(0.2)
    ending._writer.close()
    assert answers.get() is EOFError
    unread._reader.close()
    assert in_child(eval, "unread.put(1)") is BrokenPipeError


def terminated():
    assert in_child(abs, -3) == 3
    child.terminate()
    child.join()
    orders.put("for another")
    assert orders.get() == "for another"


child = multiprocessing.Process(target=serve, daemon=True)
child.start()
for line in sys.stdin:
    globals()[line.strip()]()
    print("right", flush=True)
