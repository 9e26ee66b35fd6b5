"""The form of a line in every log of openMosix. No text from a user or another node can begin a line of its own."""

import logging
import traceback

from omprotocol.printable_text import printable

_STANDARD_FIELDS = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime", "taskName"}


class KeyValueFormatter(logging.Formatter):
    """Formats the event name, then the fields given as `extra`, with control characters escaped."""

    def format(self, record: logging.LogRecord) -> str:
        """Return the record as one line. The lines of a traceback follow it, indented."""
        record.message = record.getMessage()
        if self.usesTime():
            record.asctime = self.formatTime(record, self.datefmt)
        fields = [f"{key}={_quoted(value)}" for key, value in vars(record).items() if key not in _STANDARD_FIELDS]
        lines = [" ".join((self.formatMessage(record), *fields))]
        if record.exc_info:
            below = "".join(traceback.format_exception(*record.exc_info))
            lines += [f"  {line}" for line in below.removesuffix("\n").split("\n")]
        return "\n".join(map(printable, lines))


def _quoted(value: object) -> str:
    text = str(value)
    return text if text and text.isprintable() and " " not in text else repr(text)
