"""The daemon's logging.

A line is a fixed event name followed by key=value fields. It goes to standard error in the foreground, and to syslog
(facility daemon, ident omdiscd) in the background. A missing syslog never blocks, and keys are never logged.
"""

import logging
import sys
import syslog

from omprotocol.log_lines import KeyValueFormatter

_PRIORITIES = (
    (logging.ERROR, syslog.LOG_ERR),
    (logging.WARNING, syslog.LOG_WARNING),
    (logging.INFO, syslog.LOG_INFO),
)


class SyslogHandler(logging.Handler):
    """Logs through syslog(3), which reconnects when the system logger is restarted."""

    def __init__(self) -> None:
        super().__init__()
        syslog.openlog("omdiscd", syslog.LOG_PID, syslog.LOG_DAEMON)

    def emit(self, record: logging.LogRecord) -> None:
        """Send each line of the record."""
        priority = next((p for level, p in _PRIORITIES if record.levelno >= level), syslog.LOG_DEBUG)
        for line in self.format(record).splitlines():
            syslog.syslog(priority, line)


def start_logging(is_background: bool) -> None:
    """Send the log of this process to syslog or to standard error."""
    handler: logging.Handler = SyslogHandler() if is_background else logging.StreamHandler(sys.stderr)
    handler.setFormatter(KeyValueFormatter())
    root = logging.getLogger()
    for old in root.handlers[:]:
        root.removeHandler(old)
    root.addHandler(handler)
    root.setLevel(logging.INFO)


def toggle_debug() -> bool:
    """Switch debug lines on or off; True when they are on now."""
    root = logging.getLogger()
    root.setLevel(logging.INFO if root.level == logging.DEBUG else logging.DEBUG)
    return root.level == logging.DEBUG
