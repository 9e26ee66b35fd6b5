"""One measured speed for all daemons of a worker, which saves each of them the measurement at its first start."""

import functools
import tempfile
from pathlib import Path

from omdiscd.balancing.speed import FILE, measure


def store_speed(state_dir: Path) -> None:
    """Store this machine's speed as an earlier daemon would have."""
    state_dir.mkdir(parents=True, exist_ok=True)
    (state_dir / FILE).write_text(f"{_speed()}\n")


@functools.cache
def _speed() -> int:
    with tempfile.TemporaryDirectory() as directory:
        return measure(Path(directory))
