"""The jobs in Python.  The argument selects one."""

import multiprocessing
import os
import sys
import time
from functools import partial
from pathlib import Path

STEPS = range(1, 31)
SHAPE = 100, 100_000


def step(number):
    Path(os.environ["PACE"], f"{number}.reached").write_text(str(os.getpid()))
    while not Path(os.environ["PACE"], str(number)).exists():
        time.sleep(0.2)
    return number


def update(table, flush):
    """Each step adds to the first row, so a step that is applied twice shows."""
    table[: SHAPE[0]] = 1.0
    for number in map(step, STEPS):
        table[0] += number
        table[number] = table[0]
        flush()
        yield number


def memmap():
    import numpy

    table = numpy.memmap("table.bin", float, "w+", shape=SHAPE)
    for number in update(table, table.flush):
        print(table[0] @ table[number])


def hdf5():
    import h5py

    with h5py.File("table.h5", "w") as file:
        for number in update(file.create_dataset("table", SHAPE, float), file.flush):
            file[f"step{number}"] = range(number)


def netcdf():
    import netCDF4

    with netCDF4.Dataset("table.nc", "w") as file:
        table = file.createVariable("table", float, (file.createDimension("time"), file.createDimension("x", SHAPE[1])))
        for number in update(table, file.sync):
            table[len(table)] = number


def sqlite(journal_mode):
    import sqlite3

    base = sqlite3.connect("table.db")
    base.executescript(
        f"pragma journal_mode = {journal_mode}; create table totals (total); create table filler (bytes);"
        "insert into filler values (zeroblob(80000000))"
    )
    for number in STEPS:
        with base:
            base.execute("insert into totals values (0)")
            base.execute("update totals set total = total + ?", (step(number),))
    print(base.execute("select * from totals").fetchall())
    base.close()


def fill(numbers, memory):
    for number in map(step, STEPS):
        numbers.append(number)
        memory.buf[number] += number


def manager():
    from multiprocessing.shared_memory import SharedMemory

    with multiprocessing.Manager() as server:
        numbers, memory = server.list(), SharedMemory(create=True, size=32)
        worker = multiprocessing.Process(target=fill, args=(numbers, memory))
        worker.start()
        worker.join()
        print(list(numbers), list(memory.buf))
        memory.unlink()


def pool(method):
    with multiprocessing.get_context(method).Pool(2) as workers:
        for number in workers.imap(step, STEPS):
            print(number, flush=True)


def executor():
    from concurrent.futures import ProcessPoolExecutor

    with ProcessPoolExecutor(2) as workers:
        print(*workers.map(step, STEPS))


def joblib():
    import numpy
    from joblib import Parallel, delayed

    large = numpy.arange(500_000)
    print(*Parallel(2, batch_size=1)(delayed(lambda array, n: array[:: step(n)].sum())(large, n) for n in STEPS))


def dask():
    from distributed import Client, LocalCluster

    with LocalCluster(n_workers=2, threads_per_worker=1, host="127.0.0.1") as cluster, Client(cluster) as client:
        total = 0
        for number in STEPS:
            total = client.submit(sum, [total, client.submit(step, number)])
            print(total.result(), flush=True)


def pytorch():
    import torch
    from torch.utils.data import DataLoader, TensorDataset

    torch.manual_seed(1)
    inputs, model = torch.rand(120, 8), torch.nn.Linear(8, 1)
    loader = DataLoader(TensorDataset(inputs, inputs.sum(1, keepdim=True)), batch_size=4, shuffle=True, num_workers=2)
    for number, (batch, wanted) in enumerate(loader, 1):
        step(number)
        model.zero_grad()
        (loss := (model(batch) - wanted).square().mean()).backward()
        for weights in model.parameters():
            weights.data -= 0.05 * weights.grad
        print(loss.item(), flush=True)


JOBS = {job.__name__: job for job in (hdf5, netcdf, manager, executor, joblib, dask, pytorch)}
JOBS |= {"numpy": memmap, "sqlite": partial(sqlite, "delete"), "sqlite-wal": partial(sqlite, "wal")}
JOBS |= {method: partial(pool, method) for method in ("fork", "spawn", "forkserver")}

if __name__ == "__main__":
    JOBS[sys.argv[1]]()
