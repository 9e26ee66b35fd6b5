"""An omdiscd that places every program it knows: home always seems crowded, and no program rests."""

import os
import sys

from msgspec.structs import replace

from omdiscd.main import main
from omdiscd.placement.catcher_process import CatcherProcess
from omdiscd.placement.messages import CatchLoads, CatchPrograms

_FEIGNED_LOAD = 16.0
_send = CatcherProcess.send


def _send_feigned(catcher: CatcherProcess, message: object) -> bool:
    if isinstance(message, CatchLoads):
        message = replace(message, busy={**message.busy, os.getpid(): _FEIGNED_LOAD})
    elif isinstance(message, CatchPrograms):
        message = replace(message, resting=frozenset())
    return _send(catcher, message)


if __name__ == "__main__":
    CatcherProcess.send = _send_feigned
    sys.exit(main())
