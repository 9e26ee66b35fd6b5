"""Once the file `go` exists, it adds 1 to the number in `state`. Once `end` exists, it exits with 7."""

import sys
import time
from pathlib import Path


def wait_for(name: str) -> None:
    while not Path(name).exists():
        time.sleep(0.5)


print("waiting", flush=True)
wait_for("go")
state = Path("state")
state.write_text(str(int(state.read_text()) + 1))
wait_for("end")
sys.exit(7)
