"""joblib with an array that is large enough to be passed to the workers as a mapped file."""

import numpy
from joblib import Parallel, delayed


def work(table, number):
    return int(numpy.sort(table * number % 1009).cumsum()[-1])


if __name__ == "__main__":
    table = numpy.arange(500_000)
    print(Parallel(n_jobs=2)(delayed(work)(table, number) for number in range(80)))
