"""Room for a deputy's own descriptors when its body uses every number."""

import os
import resource
import subprocess
from unittest.mock import Mock

import pytest

from migrated.deputy.create import Deputy
from migrated.inplace import descriptor_room
from migrated.inplace.descriptor_room import DescriptorRoom


@pytest.mark.parametrize("may_raise", [False, True])
def test_the_hard_limit_is_raised_if_that_is_permitted(monkeypatch: pytest.MonkeyPatch, may_raise: bool) -> None:
    """A container lacks CAP_SYS_RESOURCE, so the call that needs it is only recorded."""
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        resource.prlimit(process.pid, resource.RLIMIT_NOFILE, (64, 64))
        monkeypatch.setattr(descriptor_room, "has_capability", lambda _: may_raise)
        monkeypatch.setattr(resource, "prlimit", prlimit := Mock())
        room = DescriptorRoom(process.pid, Deputy(process.pid, 61, 62, 63, 0, 0, [], [], [], []), range(3), range(64))
    assert room.in_the_way == ([] if may_raise else [61, 62, 63])
    if may_raise:
        main = Mock(tid=os.getpid())
        assert room.make(main).own_fds == {64, 65, 66}
        assert min(prlimit.call_args.args[2]) > 66
        room.restore_limit(main)
        assert main.write.call_args.args[1] == (64).to_bytes(8, "little") * 2
