"""The messages that carry a body's name, command line and program."""

from migrated.deputy.cmdline import Names
from migrated.inplace.shown_program import RunningProgram
from migrated.wire.messages import Message


class NamesChanged(Message, tag="Named"):
    """Guest to home: the current name and command line of the body of `pid`.  Also sent after arrival."""

    is_effect = False
    pid: int
    names: Names


class ProgramLasts(Message, tag="ProgramLasts"):
    """Guest to home: the body of `pid` has run this program for some time.  Also sent after arrival."""

    is_effect = False
    pid: int
    program: RunningProgram
