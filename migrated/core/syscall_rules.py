"""The terms in which `syscall_table` says what happens to a guest's system call, and their evaluation.  Pure."""

import enum
from collections.abc import Collection, Container, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from migrated.core.recall import Cause
from migrated.core.x86 import PAGE_BYTES

INT: Final = 0xFFFF_FFFF
"""Rules test only the lower half of an argument register, as the kernel does for a C int."""
PASS_MARK: Final = 0x6F4D_6F73_696E_6A63
"""The value in the sixth argument register (r9) of a call that openMosix injects, or that the spawner makes.

No code of the program ever sees it: signals are blocked meanwhile, and the register is restored or cleared afterwards.
"""
HOOK_MARK: Final = 0x6F4D_6F73_7061_7373
"""The value in r9 of a call that the hooks in a process make (resources/identity/translate.c).

A signal handler inherits the register, so this mark counts only at the hooks' own `syscall` instruction.
"""
HOOK_PAGE_OFFSET: Final = 0x41F
"""Where that instruction ends in its page.  Hooks move between releases, so this and HOOK_MARK cannot change."""
QUESTION_FLAGS: Final = 0x6F4D_3F3F
"""With these invalid flags, a newfstatat(2) of the hooks has the guest shim examine a path.  The third argument is the
number of the call that has looked it up, and the fifth has the flags of an open."""
OFFSET_QUESTION: Final = 0xC008_6F4D
"""An ioctl(2) of the hooks.  MFS replaces the given offset of a file by the one that the file would have at home."""
SEEK_IN_LOG: Final = 0x6F4E
"""An ioctl(2) of the hooks that only causes a recall."""
OUTPUT_SWITCH: Final = 0x6F4F
"""An ioctl(2) of the hooks, before they let a process write to a pipe, socket or terminal that lacks the next bit."""
OPEN_FOR_OUTPUT: Final = 0o2000
"""A bit of the mode (S_ISGID) that the guest shim sets in answer to that.  The hooks hide it from the program."""
INPUT_LOOK: Final = 0x6F50
"""An ioctl(2) of the hooks, before a call that reads or polls.  The third argument is the number of read, poll, select
or epoll_wait, and the next two are its first arguments.  For read, the second says whether the call would wait."""
GUARDED: Final = 0o4000
"""A bit of the mode (S_ISUID) of a pipe whose data stays at home until a process reads it.  The hooks hide it too."""
GUARDED_READ: Final = 0x6F51
"""An ioctl(2) of the hooks, before a read(2) of such a pipe.  The argument is the count, or 0 for any other use."""
OWN_CODE: Final = (range(1), range(0x5555, 0x6600))
"""The upper halves of the addresses at which Linux loads a program, but no library: one that has a fixed address, and
one that is position independent and has a loader.  Source: ELF_ET_DYN_BASE, with up to 32 random bits."""
LARGE_FILE: Final = 0o100000
"""O_LARGEFILE, which means nothing on x86-64.  musl and rustix set it in every open, and glibc in none."""
SCRATCH_MARK: Final = 0xEF4D_6F73
"""The descriptor argument of an injected mmap(2) of anonymous memory, whose sixth argument cannot be PASS_MARK."""


class Works(enum.Enum):
    """The verdicts that let a guest stay on its host."""

    ANYWHERE = enum.auto()
    """The call has the same result on any node, or only describes the node on which it runs."""
    AT_HOME = enum.auto()
    """The host's kernel runs the call, and MFS, a relay or the packet tunnel carries its effect home."""
    EMULATED = enum.auto()
    """The call is intercepted, and a resource kind carries it out at home if that is necessary."""


@dataclass(frozen=True)
class Recall:
    """The verdict that the call is held until the process is at home.

    `action` completes "it was about to ..." for the causes that have no text of their own; {call} is the call's name.
    {argument} is the name of its option or request.
    """

    cause: Cause
    action: str = "call {call}"


@dataclass(frozen=True)
class ByArgument:
    """The rule depends on argument number `argument` (from 0), of which only the bits in `mask` count."""

    argument: int
    cases: Mapping[tuple[int, ...], Rule]
    otherwise: Rule
    mask: int = INT


@dataclass(frozen=True)
class ByProcess:
    """The verdict is `inside` if argument number `argument` is the id of a process or thread of the tree."""

    argument: int
    otherwise: Verdict
    inside: Verdict = Works.ANYWHERE


@dataclass(frozen=True)
class ByOption:
    """The call is emulated only in a jail that was built with `option`."""

    option: str
    otherwise: Rule


Verdict = Works | Recall
Rule = Verdict | ByArgument | ByProcess | ByOption


def decide(rule: Rule, words: Sequence[int], own_ids: Container[int], options: Collection[str] = ()) -> Verdict:
    """The verdict of `rule` for a call with the argument registers `words`.  `own_ids`: those of the tree."""
    match rule:
        case ByArgument():
            value = words[rule.argument] & rule.mask
            chosen = next((case for values, case in rule.cases.items() if value in values), rule.otherwise)
            return decide(chosen, words, own_ids, options)
        case ByProcess():
            return rule.inside if words[rule.argument] & INT in own_ids else rule.otherwise
        case ByOption():
            return Works.EMULATED if rule.option in options else decide(rule.otherwise, words, own_ids, options)
    return rule


def verdicts(rule: Rule) -> set[Verdict]:
    """Every verdict that `rule` can give."""
    match rule:
        case ByArgument():
            return verdicts(rule.otherwise).union(*map(verdicts, rule.cases.values()))
        case ByProcess():
            return {rule.inside, rule.otherwise}
        case ByOption():
            return {Works.EMULATED, *verdicts(rule.otherwise)}
    return {rule}


def is_intercepted(verdict: Verdict) -> bool:
    """Whether the guest shim must see a call with this verdict."""
    return verdict not in (Works.ANYWHERE, Works.AT_HOME)


def is_of_hooks(words: Sequence[int], address: int) -> bool:
    """Whether the hooks have made a call for their own purposes.  `address`: where its instruction ends."""
    return (words[5], address % PAGE_BYTES) == (HOOK_MARK, HOOK_PAGE_OFFSET)


def is_own_code(address: int) -> bool:
    """Whether this address is in OWN_CODE."""
    return any(address >> 32 in part for part in OWN_CODE)
