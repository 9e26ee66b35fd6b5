"""one_target.py TARGET SECONDS DIRECTORY: runs atheris on one target, until it has used that much CPU time.

The corpus in DIRECTORY grows from run to run. An input that breaks the target is written beside it.

A target fails on an exception that its parser does not promise, on an input that takes 2 s of CPU time, and at 512 MB
of memory.
"""

import gc
import importlib
import math
import os
import resource
import signal
import sys
import time
from pathlib import Path
from types import FunctionType

import atheris

from tests.fuzz.inputs import found_inputs

INSTRUMENTED = ["balancer", "migrated", "omdiscd", "omprotocol", "tomllib"]
INPUT_BYTES = 8192
INPUT_CPU_S = 2.0
"""An input that takes more CPU time counts as a hang."""
MEMORY_MB = 512


def _hang(*_: object) -> None:
    raise SystemExit(f"this input has used {INPUT_CPU_S:g} s of CPU time")  # which no `except Exception` hides


def _instrument() -> None:
    """Instrument what is loaded."""
    for one in gc.get_objects():
        if type(one) is FunctionType and str(one.__globals__.get("__name__")).partition(".")[0] in INSTRUMENTED:
            atheris.instrument_func(one)


def main(name: str, budget_s: float, directory: Path) -> None:
    target = importlib.import_module(f"tests.fuzz.targets.{name}")
    _instrument()
    corpus = directory / "corpus"
    corpus.mkdir(exist_ok=True)
    for number, seed in enumerate([*target.SEEDS, *map(Path.read_bytes, found_inputs(name))]):
        (corpus / f"seed-{number}").write_bytes(seed)
    began_s, count = time.process_time(), 0
    hard_limit_s = math.ceil(began_s + 1.5 * budget_s + 10 * INPUT_CPU_S)  # for a hang in compiled code
    resource.setrlimit(resource.RLIMIT_CPU, (hard_limit_s, hard_limit_s))
    signal.signal(signal.SIGPROF, _hang)

    def run(data: bytes) -> None:
        nonlocal count
        signal.setitimer(signal.ITIMER_PROF, INPUT_CPU_S)
        target.run(data)
        signal.setitimer(signal.ITIMER_PROF, 0)
        count += 1
        if (used_s := time.process_time() - began_s) >= budget_s:  # libFuzzer's own limit is in elapsed time
            print(f"{count} inputs in {used_s:.0f} s of CPU time", flush=True)
            os._exit(0)

    options = [f"-max_len={INPUT_BYTES}", f"-rss_limit_mb={MEMORY_MB}", f"-artifact_prefix={directory}/"]
    options.append("-report_slow_units=1200")  # by elapsed time, which says nothing on a busy machine
    atheris.Setup([name, str(corpus), *options], run)
    atheris.Fuzz()


if __name__ == "__main__":
    main(sys.argv[1], float(sys.argv[2]), Path(sys.argv[3]))
