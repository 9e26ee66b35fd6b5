"""The table of resource kinds, and the messages and sections that the kinds add to the protocol."""

import msgspec
import pytest

from migrated.linux.cgroup_limits import JobLimits
from migrated.registry.table import RESOURCES
from migrated.resources.cputime.messages import TotalTime
from migrated.resources.cputime.times import Times
from migrated.resources.timers.kind import TimerIds
from migrated.wire.framing import message_types, pack, sections_of, unpack
from migrated.wire.messages import BadMessage, BodyEnded, Prepare, Sectioned
from tests.support.paths import CHECKOUT

CARRIERS = {kind.__name__: kind for kind in Sectioned.__subclasses__()}


def fields_on_the_wire(carrier):
    return [name for part in (carrier, *sections_of(carrier)) for name in part.__struct_fields__]


def test_every_folder_of_resources_is_in_the_table():
    folders = {path.parent.name for path in (CHECKOUT / "migrated/resources").glob("*/kind.py")}
    policies = {path.stem for path in (CHECKOUT / "migrated/policies").glob("[a-z]*.py")}
    assert sorted(resource.name for resource in RESOURCES) == sorted(folders | policies)


@pytest.mark.parametrize(("first", "second"), [("unix", "inet"), ("files", "locks"), ("files", "inet")])
def test_the_orders_that_matter(first, second):
    names = [resource.name for resource in RESOURCES]
    assert names.index(first) < names.index(second)


@pytest.mark.parametrize("carrier", CARRIERS.values())
def test_no_two_sections_share_a_field(carrier):
    fields = fields_on_the_wire(carrier)
    assert len(fields) == len(set(fields))


def test_a_section_stands_beside_the_fields_of_its_message():
    prepare = Prepare({"hostname": "caf\udce9"}, [])
    prepare.add(TimerIds(chooses_timer_ids=False))
    received = unpack(pack(prepare)[4:])
    assert (received, received.section(TimerIds)) == (prepare, TimerIds(chooses_timer_ids=False))
    ended = BodyEnded("exit", 0, {})
    ended.add(TotalTime(Times(1, 2)))
    assert set(msgspec.msgpack.decode(pack(ended)[4:])) == {"t", "how", "status", "offsets", "orphans", "used"}


def test_the_facts_for_a_jail_are_checked_on_the_wire():
    plain = {"pid": 7, "tty_index": None, "clocks_ns": [1, 2], "limits": {"tasks": 5}}
    received = unpack(msgspec.msgpack.encode({"t": "Prepare", "jail": plain, "relays": []}))
    assert received.jail == plain | {"clocks_ns": (1, 2), "limits": JobLimits(tasks=5)}
    assert msgspec.msgpack.decode(pack(received)[4:])["jail"] == plain
    with pytest.raises(BadMessage):
        unpack(msgspec.msgpack.encode({"t": "Prepare", "jail": {"pid": "seven"}, "relays": []}))


def test_a_malformed_section_is_a_bad_message():
    with pytest.raises(BadMessage):
        unpack(msgspec.msgpack.encode({"t": "BodyEnded", "how": "exit", "status": 0, "offsets": {}, "used": "much"}))


def test_a_message_for_home_is_an_effect_unless_it_is_known_to_be_none():
    harmless = {
        message.__struct_config__.tag for kind in RESOURCES for message in kind.home.handles if not message.is_effect
    }
    assert harmless == {
        "ConfirmOutput",
        "Named",
        "ProgramLasts",
        "FreezePending",
        "InputAsked",
        "InputLeft",
        "NotAccepted",
        "PortAsked",
        "PortTried",
    }


def test_tags_are_unique():
    tags = [kind.__struct_config__.tag for kind in message_types()]
    assert len(tags) == len(set(tags))
