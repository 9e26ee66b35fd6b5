"""Shows the phases of a move, a save or a restart on a terminal."""

import sys
from typing import Any

MB = 1 << 20


class ProgressDisplay:
    """One line on standard error, which each phase overwrites."""

    def __init__(self) -> None:
        self._is_shown = False

    def show(self, body: dict[str, Any]) -> None:
        """Show one progress line of the daemon."""
        phase = body.get("phase")
        if not isinstance(phase, str) or not sys.stderr.isatty():
            return
        match body:
            case {"round": int(number), "left_bytes": int(left), "bytes_per_s": int(rate)}:
                amount = f" round {number}: {left / MB:.0f} MB left" + (f", {rate / MB:.0f} MB/s" if rate else "")
            case {"bytes": int(sent) | float(sent)}:
                amount = f" {sent / MB:.1f} MB"
            case _:
                amount = ""
        shown = "".join(character for character in phase if character.isprintable())[:40]
        sys.stderr.write(f"\r{shown}{amount}\x1b[K")
        sys.stderr.flush()
        self._is_shown = True

    def clear(self) -> None:
        """Erase the progress line."""
        if self._is_shown:
            sys.stderr.write("\r\x1b[K")
            sys.stderr.flush()
