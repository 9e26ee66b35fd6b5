"""The configuration of a node: /etc/openmosix/openmosix.toml as frozen structs.

Defines the type, bounds and default of every key. Errors name the file, line and key. A missing file means the
defaults; an unknown key is an error, so that typos are noticed. Sections that belong to other parts of the daemon are
kept raw, and those parts validate them with `section`.
"""

import re
from collections.abc import Iterator, Sequence
from ipaddress import IPv4Address
from pathlib import Path
from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta

from migrated.core.same_people import SamePeople
from omdiscd.configuration.toml_mistakes import line_of, syntax_mistake, value_mistake
from omprotocol.errors import EXIT_USAGE, MosixError
from omprotocol.text_files import UNDECODABLE, place, read_text
from omprotocol.timeouts import SCALE_MAX, scaled
from omprotocol.toml_text import parse_toml

INTERFACES_MAX = 6
"""The same limit as in openMosix's discovery daemon."""
SEEDS_MAX = 64

Port = Annotated[int, Meta(ge=1, le=65535)]
Ipv4Text = Annotated[str, Meta(pattern=r"^[0-9]{1,3}(\.[0-9]{1,3}){3}$", description="an IPv4 address in quotes")]
Label = Annotated[
    str, Meta(max_length=32, pattern=r"^[A-Za-z0-9._-]*$", description="up to 32 letters, digits and . _ - in quotes")
]
PeriodSeconds = Annotated[float, Meta(gt=0, le=3600)]
_DEPTH_MAX = 16
_HOST_NAME = re.compile(r"(?![0-9.]*$)[\w.-]{1,253}", re.ASCII)


class NetworkSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Section [network]: interfaces, ports and how the nodes find each other."""

    interfaces: Annotated[tuple[str, ...], Meta(max_length=INTERFACES_MAX)] = ()
    """Empty: the daemon chooses; see interface_choice.py. Option -i takes precedence."""
    address: str = ""
    """Which address to use where the first interface has several; empty: its first."""
    multicast: bool = True
    multicast_ttl: Annotated[int, Meta(ge=1, le=255)] = 1
    group: Ipv4Text = "239.192.0.1"
    label: Label = ""
    """Keeps clusters apart that share a key; nodes of different labels do not see each other."""
    seeds: Annotated[tuple[str, ...], Meta(max_length=SEEDS_MAX)] = ()
    """Addresses or host names of nodes to start from in networks without multicast."""
    discovery_port: Port = 1334
    gossip_port: Port = 5428
    peer_port: Port = 4660
    mfs_port: Port = 723


class MembershipSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Section [membership]: when a node counts as alive. The defaults notice a death in about 7 seconds."""

    period_s: PeriodSeconds = 1.0
    """The interval between a node's pulses (heartbeats). A shorter one costs more traffic and idle CPU."""
    announce_s: PeriodSeconds = 10.0
    joining_s: PeriodSeconds = 1.0
    silent_periods: Annotated[float, Meta(ge=1, le=60)] = scaled(2.5)
    probe_periods: Annotated[float, Meta(gt=0, le=60)] = scaled(0.5)
    suspicion_min_periods: Annotated[float, Meta(gt=0, le=600)] = scaled(3.5)
    suspicion_max_periods: Annotated[float, Meta(gt=0, le=600)] = scaled(6.0)


class AccountsSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Section [accounts]: who the users of other nodes are on this one."""

    same_people: SamePeople = False


class Steering(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Section [steering]: what users of other nodes may do to this node's processes (docs/admin/security.md)."""

    from_other_nodes: Literal["nothing", "users", "everything"] = "users"
    """With "users", owners and administrators may control ordinary users' processes, but never system processes."""


class Hpc(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Section [hpc]: whether the hpc tree is mounted."""

    enabled: bool = True


class Timeouts(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Section [timeouts]; it takes effect through `omprotocol.timeouts`, when the daemon starts."""

    scale: Annotated[int, Meta(ge=1, le=SCALE_MAX)] = 1


class Config(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The whole file."""

    network: NetworkSection = NetworkSection()
    membership: MembershipSection = MembershipSection()
    accounts: AccountsSection = AccountsSection()
    steering: Steering = Steering()
    timeouts: Timeouts = Timeouts()
    balancing: dict[str, Any] = {}
    migration: dict[str, Any] = {}
    mfs: dict[str, Any] = {}
    hpc: dict[str, Any] = {}


def load_config(path: Path) -> Config:
    """Read the file; the defaults when there is none. Raises MosixError `bad-config` with file and line. Blocks."""
    config = section(read_toml(path), Config, path, "")
    for key, mistake in _wrong_addresses(config.network):
        raise bad_config(path, f"network.{key}: {mistake}", ("network", key))
    return config


def read_toml(path: Path) -> dict[str, Any]:
    """The tables of the file, unchecked; none if it is missing. Raises MosixError `bad-config`. Blocks."""
    try:
        text = read_text(path, "bad-config")
    except FileNotFoundError:
        return {}
    except OSError as error:
        raise bad_config(path, f"cannot be read: {error.strerror}") from None
    try:
        raw = parse_toml(text)
    except ValueError as error:
        line, why = syntax_mistake(error, text)
        raise MosixError("bad-config", place(str(path), line) + why, EXIT_USAGE) from None
    for name, table in raw.items():
        if _is_outsized(table):
            raise bad_config(path, f"{name[:40]!r} is nested too deeply, or has a number of more than 64 bits", (name,))
        for key, value in table.items() if isinstance(table, dict) else ():
            if UNDECODABLE in str(value):
                raise bad_config(path, f"{name}.{key} is not UTF-8: save the file as UTF-8", (name, key))
    return raw


def section[T](raw: dict[str, Any], form: type[T], path: Path, name: str) -> T:
    """Check one section and return it as `form`. Raises MosixError `bad-config` that names file, line and key."""
    try:
        return msgspec.convert(raw, form, strict=True)
    except msgspec.ValidationError as error:
        keys, why = value_mistake(error, raw, form, name, _headings_by_key())
        raise bad_config(path, why, keys) from None


def bad_config(path: Path, why: str, keys: Sequence[str] = ()) -> MosixError:
    """The error for a configuration file that cannot be used; `keys` is the path of the key that is to blame."""
    return MosixError("bad-config", place_of(path, keys) + why, EXIT_USAGE)


def place_of(path: Path, keys: Sequence[str]) -> str:
    """File and line of a key, as the start of a message. Reads the file again."""
    try:
        return place(str(path), line_of(read_text(path, "bad-config"), keys) if keys else 0)
    except OSError, MosixError:
        return place(str(path))


def _headings_by_key() -> dict[str, str]:
    """Such as "[balancing]" for "lend", or "[mfs] or [hpc]" for a key of two sections."""
    from omdiscd.configuration.sections import BalancingForm, FilesForm, MigrationForm  # slow to import

    forms = {"balancing": BalancingForm, "migration": MigrationForm, "mfs": FilesForm, "hpc": Hpc}
    headings: dict[str, list[str]] = {}
    for field in msgspec.structs.fields(Config):
        for key in forms.get(field.name, field.type).__struct_fields__:
            headings.setdefault(key, []).append(f"[{field.name}]")
    return {key: " or ".join(found) for key, found in headings.items()}


def _is_outsized(value: object, depth: int = 0) -> bool:
    """Whether no setting can have this value, which might not even be printable."""
    if isinstance(value, dict | list):
        items = value.values() if isinstance(value, dict) else value
        return depth > _DEPTH_MAX or any(_is_outsized(item, depth + 1) for item in items)
    return isinstance(value, int) and value.bit_length() > 64


def _wrong_addresses(network: NetworkSection) -> Iterator[tuple[str, str]]:
    if network.address and not _is_address(network.address):
        yield "address", f"{network.address[:80]!r} is not an IPv4 address"
    if not _is_address(network.group) or not IPv4Address(network.group).is_multicast:
        yield "group", f"{network.group!r} is not a multicast address (224.0.0.0 to 239.255.255.255)"
    for seed in network.seeds:
        if not _is_address(seed) and not _HOST_NAME.fullmatch(seed):
            yield "seeds", f"{seed[:80]!r} is neither an IPv4 address nor a host name"


def _is_address(text: str) -> bool:
    try:
        IPv4Address(text)
    except ValueError:
        return False
    return True
