"""Logging of the shims: syslog, because they outlive the daemon and its standard error.

`OPENMOSIX_SHIM_LOG` names a file to log to instead (virtual clusters have no syslog).
"""

import logging
import logging.handlers
import os
from pathlib import Path

from omprotocol.log_lines import KeyValueFormatter


def log_to_syslog(program: str) -> None:
    """Send this process's log to syslog (facility daemon) or to the file named by OPENMOSIX_SHIM_LOG."""
    path = os.environ.get("OPENMOSIX_SHIM_LOG", "")
    handler: logging.Handler
    if path:
        handler = logging.FileHandler(path)
    elif Path("/dev/log").exists():
        handler = logging.handlers.SysLogHandler("/dev/log", logging.handlers.SysLogHandler.LOG_DAEMON)
    else:
        handler = logging.StreamHandler()
    handler.setFormatter(KeyValueFormatter(f"%(asctime)s {program}[{os.getpid()}]: %(levelname)s %(message)s"))
    logging.basicConfig(level=logging.INFO, handlers=[handler])


def log_descriptors() -> set[int]:
    """The descriptors that the log writes to.  A child that closed them would log into whatever gets their numbers."""
    found = set()
    for handler in logging.getLogger().handlers:
        if isinstance(handler, logging.FileHandler) and handler.stream is not None:
            found.add(handler.stream.fileno())
        elif (connection := getattr(handler, "socket", None)) is not None:
            found.add(connection.fileno())
    return found - {-1}
