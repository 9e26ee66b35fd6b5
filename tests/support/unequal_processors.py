"""Daemons that announce other processors than the one that all virtual nodes share."""

import sys

from omlab.node import DAEMON_LOG, Node
from omlab.process import NodeProcess

_DAEMON = """
import sys, msgspec, omdiscd.daemon, omdiscd.main
from migrated.core.processor import Processor
own, _ = omdiscd.daemon.read_own_profile()
added = sys.argv.pop(1).split()
features = {*own.processor.features} - {"sm3", "sm4", "avx512f"} | {*added}
processor = Processor.with_features(features, (*own.processor.xsave, (30, 4096, 8 * len(added))))
omdiscd.daemon.read_own_profile = lambda: (msgspec.structs.replace(own, processor=processor), [])
sys.exit(omdiscd.main.main())
"""


def start_daemon_that_has(node: Node, *features: str) -> NodeProcess:
    """Of sm3, sm4 and avx512f it has only `features`.  Its register layout depends on their number."""
    argv = [sys.executable, "-c", _DAEMON, " ".join(features), "-n", "-i", "eth1"]
    return node.popen(argv, stdout=DAEMON_LOG, stderr=DAEMON_LOG)
