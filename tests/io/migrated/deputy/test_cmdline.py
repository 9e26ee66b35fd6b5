"""A deputy shows its body's name and command line, and has its own arguments back after a restore in place."""

from pathlib import Path

import pytest

from migrated.deputy.channel import DeputyChannel
from migrated.deputy.cmdline import LINE_BYTES, Names, show_names
from migrated.inplace.restore_process import InPlaceRestore
from tests.io.migrated.inplace.test_restore import Pair

pytestmark = pytest.mark.root


@pytest.mark.parametrize("user", [0, 1000])
def test_showing_other_names_preserves_the_original_arguments(user: int) -> None:
    pair = Pair(alone=True, user=user)

    def seen() -> list[bytes]:
        return [Path(f"/proc/{pair.pid}/{name}").read_bytes() for name in ("comm", "cmdline", "environ")]

    try:
        own, facts = seen(), pair.tell("facts()")
        state, pages = pair.capture()
        record = pair.make_deputy()
        show_names(record, Names(b"a name that is too long", b"long\0" + b"x" * 9000))
        assert seen() == [b"a name that is \n", b"long\0".ljust(LINE_BYTES - 1, b"x") + b"\0", own[2]]
        refill = InPlaceRestore(pair.pid, record, state)
        assert refill.plan() == []
        refill.begin()
        assert seen()[1:] == own[1:]
        refill.abort()
        assert seen()[1].startswith(b"long\0")
        show_names(record, Names(b"short", b"one\0two\0"))
        assert seen() == [b"short\n", b"one\0two\0", own[2]]
        channel = DeputyChannel.open(pair.pid, record)
        assert channel.ping(20.0)
        channel.close()
        pair.refill(record, state, pages)
        assert (seen(), pair.tell("facts()")) == (own, facts)
    finally:
        pair.process.kill()
        pair.close()
