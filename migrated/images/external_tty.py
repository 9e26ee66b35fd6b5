"""Make terminals that lie outside the dumped tree restorable.

CRIU refuses to restore the controlling terminal of a session whose leader is not in the tree.  The jail's own session
leader takes that terminal instead.  CRIU also refuses a terminal that was hung up, because its image has no modes.
"""

from pathlib import Path

from migrated.images.image import edit
from migrated.images.messages import TtyInfoEntry, TtyType

_NCCS = 19  # TERMIOS_NCC in CRIU's criu/tty.c
_TERMIOS = dict.fromkeys(("c_iflag", "c_oflag", "c_cflag", "c_lflag", "c_line", "c_ispeed", "c_ospeed"), 0)
_ZERO_MODES = TtyInfoEntry(
    termios=_TERMIOS | {"c_cc": [0] * _NCCS},
    termios_locked=_TERMIOS | {"c_cc": [0] * _NCCS},
    winsize={"ws_row": 0, "ws_col": 0, "ws_xpixel": 0, "ws_ypixel": 0},
)


def forget_terminal_session(images_dir: str) -> None:
    """Detach external terminals from their session, and give hung-up ones the termios that CRIU requires.

    Raises ValueError, OSError.
    """
    with edit(Path(images_dir, "tty-info.img")) as terminals:
        for terminal in terminals:
            if terminal.type == TtyType.EXT_TTY:
                terminal.sid = terminal.pgrp = 0
                if not terminal.HasField("termios"):
                    terminal.MergeFrom(_ZERO_MODES)
