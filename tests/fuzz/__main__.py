"""`make fuzz`: runs atheris on each target in turn, in a process of its own."""

import argparse
import subprocess
import sys
from pathlib import Path

from tests.fuzz.inputs import TARGETS

CHECKOUT = Path(__file__).parents[2]


def main() -> int:
    parser = argparse.ArgumentParser(prog="make fuzz ARGS=", description=__doc__)
    parser.add_argument("--seconds", type=int, default=300, help="CPU time for each target (default: %(default)s)")
    parser.add_argument("--only", action="append", choices=TARGETS, help="a target to run (default: all)")
    arguments = parser.parse_args()
    if arguments.seconds < 1:
        parser.error("--seconds must be at least 1")
    failures = 0
    for name in arguments.only or TARGETS:
        directory = CHECKOUT / ".fuzz" / name
        directory.mkdir(parents=True, exist_ok=True)
        command = [sys.executable, "-m", "tests.fuzz.one_target", name, str(arguments.seconds), directory]
        with open(directory / "log", "wb") as log:
            done = subprocess.run(command, cwd=CHECKOUT, stdout=subprocess.PIPE, stderr=log, text=True, check=False)
            if done.returncode:
                log.write(done.stdout.encode())  # atheris prints the traceback there
        failures += done.returncode != 0
        outcome = f"FAILED; see {directory / 'log'}" if done.returncode else done.stdout.splitlines()[-1]
        print(f"{name:<16}{outcome}", flush=True)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
