"""Compiles `syscall_table` into the classic BPF program of a jail's seccomp filter.  Pure.

The program finds the call's number by binary search, and reads arguments only where the rule depends on them.  The
kernel therefore sees that most calls are always allowed, and does not run the filter for those at all.
Sources: seccomp(2), linux/bpf_common.h, seccomp_is_const_allow() in kernel/seccomp.c.

The filter is installed before CRIU starts, so CRIU's calls pass through it too.  HOOK_MARK counts only at the page
offset of the hooks' `syscall` instruction, because a signal handler inherits the register that holds it.
"""

import functools
import struct
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from migrated.core import offset_uses, unhooked_calls
from migrated.core.descriptor_uses import BY_ARGUMENT, INDIRECT
from migrated.core.memory_uses import FEWER_ADDRESSES, NESTED, REGISTERS
from migrated.core.page_runs import Run
from migrated.core.syscall_rules import (
    HOOK_MARK,
    HOOK_PAGE_OFFSET,
    INT,
    LARGE_FILE,
    OWN_CODE,
    PASS_MARK,
    ByArgument,
    ByOption,
    ByProcess,
    Rule,
    is_intercepted,
)
from migrated.core.syscall_table import (
    LOOKUPS,
    OPEN_FLAGS,
    RECALL,
    STATS_OPTION,
    TABLE,
    entry_for,
    numbers_of,
)
from migrated.core.x86 import PAGE_BYTES

NOTIFY: Final = 0x7FC0_0000
ALLOW: Final = 0x7FFF_0000
_ERRNO: Final = 0x0005_0000
X86_64: Final = 0xC000_003E
_LOAD, _AND, _JUMP, _IF_EQUAL, _IF_AT_LEAST, _RETURN = 0x20, 0x54, 0x05, 0x15, 0x35, 0x06
_IF_ABOVE: Final = 0x25
_NUMBER_AT, _ARCHITECTURE_AT, _ADDRESS_AT, _ARGUMENTS_AT = 0, 4, 8, 16
_MARK_AT: Final = _ARGUMENTS_AT + 5 * 8
_FORMAT: Final = struct.Struct("=HBBI")
_IDS_MAX: Final = 200
"""The most ids that the filter lists: a conditional jump skips at most 255 instructions."""
_PASSED_IF_INJECTED: Final = (
    "open stat sendmsg ioctl fcntl flock epoll_ctl madvise userfaultfd timer_create prctl arch_prctl exit "
    "set_tid_address get_robust_list prlimit64 setpriority kcmp kill rt_sigaction rt_sigqueueinfo rt_tgsigqueueinfo "
    "execve socketpair setrlimit chdir"
)
"""The calls that PASS_MARK lets pass.  A guest can set the mark too, so none may reach beyond the jail's namespaces."""
_PASSED_IF_HOOKED: Final = "stat fstat lstat newfstatat statx rt_sigaction openat2"
"""The calls that HOOK_MARK lets pass."""
Entries = Callable[[int], tuple[str, Rule]]
"""Gives the name and rule of a system call by its number."""


class _Instruction(NamedTuple):
    code: int
    value: int
    if_true: int = 0
    if_false: int = 0


_Code = tuple[_Instruction, ...]
_ALLOWED: Final = (_Instruction(_RETURN, ALLOW),)
_IN_PAGE: Final = _Instruction(_AND, PAGE_BYTES - 1)
# Jumps to the two blocks at the end of the program, until their distances are known.
_TO_OWN_IDS: Final = (_Instruction(_JUMP, -1),)
_INTERCEPTED: Final = (_Instruction(_JUMP, -2),)


def compile_filter(
    own_ids: Sequence[int], unborn: range, options: frozenset[str], entries: Entries = entry_for
) -> bytes:
    """Build a filter that intercepts each call whose verdict requires it.

    `own_ids`, `unborn`: the process and thread ids of the tree, and those that it will create.
    `options`: see ByOption.  `entries`: the table.
    """
    own = _own_ids(own_ids[:_IDS_MAX], unborn)
    rules = _rules(options, entries, len(own))
    return rules + _pack((*own, *_notify_unless_marked()))


@functools.lru_cache(maxsize=16)
def _rules(options: frozenset[str], entries: Entries, own_ids_length: int) -> bytes:
    """The program up to the two blocks at its end."""
    rules = (
        _Instruction(_LOAD, _ARCHITECTURE_AT),
        _Instruction(_IF_EQUAL, X86_64, 1),
        *_INTERCEPTED,
        *_by_number(options, entries),
    )
    starts = {_TO_OWN_IDS[0]: len(rules), _INTERCEPTED[0]: len(rules) + own_ids_length}
    return _pack(one._replace(value=starts[one] - at - 1) if one in starts else one for at, one in enumerate(rules))


def _pack(code: Iterable[_Instruction]) -> bytes:
    return b"".join(_FORMAT.pack(one.code, one.if_true, one.if_false, one.value) for one in code)


def failing(number: int, error: int) -> bytes:
    """The instructions to put before a filter, so that the call `number` fails with the errno `error`."""
    fails = _Instruction(_RETURN, _ERRNO | error)
    return _pack((_Instruction(_LOAD, _NUMBER_AT), _Instruction(_IF_EQUAL, number, 0, 1), fails))


def watching(descriptors: Sequence[int]) -> bytes:
    """The instructions to put before a filter, so that it intercepts every call that may use these descriptors."""
    notify = (_Instruction(_RETURN, NOTIFY),)
    tests = tuple(one for fd in descriptors for one in (_Instruction(_IF_EQUAL, fd, 0, 1), *notify))
    code = _if_called(INDIRECT, _unless_injected(notify))
    for position, calls in BY_ARGUMENT.items():
        code += _if_called(calls, _unless_injected((_load_argument(position), *tests)))
    return _pack(code) if descriptors else b""


def watching_offsets(descriptors: Sequence[int], logs: Sequence[int]) -> bytes:
    """Like `watching`, for the calls that use the offsets of `descriptors`, and those that `logs` do not allow."""

    def tests(position: int, numbers: Sequence[int]) -> _Code:
        notify = _Instruction(_RETURN, NOTIFY)
        return (
            _load_argument(position),
            *(one for fd in numbers for one in (_Instruction(_IF_EQUAL, fd, 0, 1), notify)),
        )

    code = _if_called(offset_uses.ON_LOGS, _unless_injected(tests(0, logs))) if logs else ()
    for position, calls in offset_uses.BY_ARGUMENT.items() if descriptors else ():
        code += _if_called(calls, _unless_injected(tests(position, descriptors)))
    for call, commands in offset_uses.BY_COMMAND.items() if descriptors else ():
        code += _if_called([call], _unless_injected(_if_among(_ARGUMENTS_AT + 8, commands, tests(0, descriptors))))
    return _pack(code)


@functools.cache
def watching_unhooked() -> bytes:
    """Like `watching`, for the calls of `unhooked_calls`, unless the hooks make them for their own purposes."""
    at_hook = _if_equal(_ADDRESS_AT, HOOK_PAGE_OFFSET, (_Instruction(_JUMP, 1),), _IN_PAGE)
    then = _unless_injected((*_if_marked(HOOK_MARK, at_hook), _Instruction(_RETURN, NOTIFY)))
    watch = _if_called(unhooked_calls.LOOKS, then)
    for call, commands in unhooked_calls.COMMANDS.items():
        watch += _if_called([call], _if_among(_ARGUMENTS_AT + 8, commands, then))
    for position in sorted(set(unhooked_calls.OUTPUT_POSITIONS.values())):
        calls = [call for call, its in unhooked_calls.OUTPUT_POSITIONS.items() if its == position]
        unless_exempt = _Instruction(_IF_EQUAL, unhooked_calls.STANDARD_OUTPUT, len(then))
        watch += _if_called(calls, (_load_argument(position), unless_exempt, *then))
    return _pack(watch)


def watching_memory(ranges: Sequence[Run]) -> bytes:
    """Like `watching`, for every call that may use memory in these ranges of addresses."""
    tests = [_notify_if_within(position, ranges) for position in reversed(range(REGISTERS))]
    code = tuple(one for test in tests for one in test)
    for count, calls in FEWER_ADDRESSES.items():  # these jump to the last tests
        code = _if_called(calls, (_Instruction(_JUMP, len(code) - count * len(tests[0])),)) + code
    return _pack(_unless_injected(_if_called(NESTED, (_Instruction(_RETURN, NOTIFY),)) + code)) if ranges else b""


def _notify_if_within(position: int, ranges: Sequence[Run]) -> _Code:
    """BPF compares 32 bits at a time, so each range is cut where the upper half of its addresses changes."""
    code: _Code = ()
    for start, length in ranges:
        last = start + length - 1
        for upper in range(start >> 32, (last >> 32) + 1):
            lower_half = (
                _load_argument(position),
                _Instruction(_IF_AT_LEAST, max(start, upper << 32) & INT, 0, 2),
                _Instruction(_IF_ABOVE, min(last, upper << 32 | INT) & INT, 1),
                _Instruction(_RETURN, NOTIFY),
            )
            code += _if_equal(_ARGUMENTS_AT + 8 * position + 4, upper, lower_half)
    return code


def uses_notifications(program: bytes) -> bool:
    """Whether a filter can pass a call to a listener."""
    return (_RETURN, 0, 0, NOTIFY) in _FORMAT.iter_unpack(program)


@functools.cache
def _by_number(options: frozenset[str], entries: Entries) -> _Code:
    """The code for all calls of x86-64.  Consecutive numbers with the same code share it."""
    runs: list[tuple[int, _Code]] = []
    for number in range(max(TABLE) + 1):
        code = _compile(entries(number)[1], options)
        if number in LOOKUPS and STATS_OPTION in options and code != _INTERCEPTED:
            code = (*_intercept_own_code(), *code)
            if number in OPEN_FLAGS:
                flags_at, flag = _ARGUMENTS_AT + 8 * OPEN_FLAGS[number], _Instruction(_AND, LARGE_FILE)
                code = (*_if_equal(flags_at, LARGE_FILE, _INTERCEPTED, flag), *code)
        if not runs or runs[-1][1] != code:
            runs.append((number, code))
    runs.append((max(TABLE) + 1, _compile(RECALL, options)))
    return (_Instruction(_LOAD, _NUMBER_AT), *_search(runs))


def _intercept_own_code() -> _Code:
    """Intercept a call that comes from OWN_CODE; otherwise fall through."""
    code = [_Instruction(_LOAD, _ADDRESS_AT + 4)]
    for part in OWN_CODE:
        code += [_Instruction(_IF_AT_LEAST, part.start, 0, 2), _Instruction(_IF_AT_LEAST, part.stop, 1), *_INTERCEPTED]
    return tuple(code)


def _search(runs: Sequence[tuple[int, _Code]]) -> _Code:
    """Run the code of the last of `runs` whose first number is not above the loaded one."""
    if len(runs) == 1:
        return runs[0][1]
    middle = len(runs) // 2
    lower, upper = _search(runs[:middle]), _search(runs[middle:])
    if len(lower) <= 0xFF:
        return (_Instruction(_IF_AT_LEAST, runs[middle][0], len(lower)), *lower, *upper)
    return (_Instruction(_IF_AT_LEAST, runs[middle][0], 0, 1), _Instruction(_JUMP, len(lower)), *lower, *upper)


def _compile(rule: Rule, options: frozenset[str]) -> _Code:
    match rule:
        case ByArgument():
            code = [_load_argument(rule.argument), *([_Instruction(_AND, rule.mask)] if rule.mask != INT else [])]
            for values, case in rule.cases.items():
                body = _compile(case, options)
                *others, last = values
                code += [_Instruction(_IF_EQUAL, value, len(others) - at) for at, value in enumerate(others)]
                code += [_Instruction(_IF_EQUAL, last, 0, len(body)), *body]
            return (*code, *_compile(rule.otherwise, options))
        case ByProcess():
            return _INTERCEPTED if is_intercepted(rule.inside) else (_load_argument(rule.argument), *_TO_OWN_IDS)
        case ByOption():
            return _INTERCEPTED if rule.option in options else _compile(rule.otherwise, options)
    return _INTERCEPTED if is_intercepted(rule) else _ALLOWED


def _load_argument(number: int) -> _Instruction:
    return _Instruction(_LOAD, _ARGUMENTS_AT + 8 * number)


def _own_ids(ids: Sequence[int], unborn: range) -> _Code:
    """Allow the call if the loaded id is one of these; otherwise fall through."""
    return (
        *(_Instruction(_IF_EQUAL, one, len(ids) - at + 1) for at, one in enumerate(ids)),
        _Instruction(_IF_AT_LEAST, unborn.start, 0, 2),
        _Instruction(_IF_AT_LEAST, unborn.stop, 1),
        *_ALLOWED,
    )


@functools.cache
def _notify_unless_marked() -> _Code:
    at_hook = _if_equal(_ADDRESS_AT, HOOK_PAGE_OFFSET, _allow_calls(_PASSED_IF_HOOKED), _IN_PAGE)
    marked = (*_if_marked(HOOK_MARK, at_hook), *_if_marked(PASS_MARK, _allow_calls(_PASSED_IF_INJECTED)))
    return (*marked, _Instruction(_RETURN, NOTIFY))


def _if_marked(mark: int, then: _Code) -> _Code:
    return _if_equal(_MARK_AT, mark & INT, _if_equal(_MARK_AT + 4, mark >> 32, then))


def _if_equal(at: int, value: int, then: _Code, *masking: _Instruction) -> _Code:
    """Run `then` if the 32 bits at offset `at` of struct seccomp_data are `value`; otherwise fall through."""
    return (_Instruction(_LOAD, at), *masking, _Instruction(_IF_EQUAL, value, 0, len(then)), *then)


def _allow_calls(names: str) -> _Code:
    """Allow the calls with these names; otherwise fall through."""
    return _if_called(numbers_of(names), _ALLOWED)


def _if_called(numbers: Sequence[int], then: _Code) -> _Code:
    """Run `then` for the calls with these numbers; otherwise fall through."""
    return _if_among(_NUMBER_AT, numbers, then)


def _if_among(at: int, values: Sequence[int], then: _Code) -> _Code:
    """Like `_if_equal`, for any of `values`, and for code of any length."""
    tests = (_Instruction(_IF_EQUAL, value, len(values) - index) for index, value in enumerate(values))
    return (_Instruction(_LOAD, at), *tests, _Instruction(_JUMP, len(then)), *then)


def _unless_injected(then: _Code) -> _Code:
    return (*_if_marked(PASS_MARK, (_Instruction(_JUMP, len(then)),)), *then)
