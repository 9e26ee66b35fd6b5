"""pool.py METHOD: a pool and a shared counter.  Spawned workers compute before they open either."""

import multiprocessing
import sys


def square(number):
    sum(range(150_000))
    return number * number


def count(total):
    for number in range(150):
        with total.get_lock():
            total.value += 1
        square(number)


if __name__ == "__mp_main__":
    sum(range(30_000_000))

if __name__ == "__main__":
    context = multiprocessing.get_context(sys.argv[1])
    with context.Pool(2) as pool:
        print(sum(pool.map(square, range(400), 4)))
    total = context.Value("i", 0)
    workers = [context.Process(target=count, args=(total,)) for _ in range(2)]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
    print(total.value, [worker.exitcode for worker in workers])
