"""Virtual nodes that behave as if they ran the oldest supported kernel."""

import contextlib
import shutil
from collections.abc import Iterable, Iterator
from pathlib import Path

from migrated.linux.kernel_features import SWITCH_DIRECTORY, Feature, FuseFeature
from omlab.node import Node

_IN_OLDEST = {Feature.OPEN_PERMISSION, Feature.UNTRACED_ACCESS}
"""As distributions build 6.1."""


@contextlib.contextmanager
def oldest_kernel(nodes: Iterable[Node]) -> Iterator[None]:
    """Every optional feature is switched off on these nodes, for moves that begin meanwhile."""
    directories = [node.path_of(f"/run/openmosix/{SWITCH_DIRECTORY}") for node in nodes]
    try:
        for directory in directories:
            directory.mkdir()
            for feature in {*Feature, *FuseFeature} - _IN_OLDEST:
                (directory / feature.value).touch()
        yield
    finally:
        for directory in filter(Path.exists, directories):
            shutil.rmtree(directory)
