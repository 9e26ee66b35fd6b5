"""Everything that the daemon is started with: configuration, key, interfaces, numbering.

They are read and checked together, at the start and at every reload, so that a reload with a mistake in it changes
nothing.
"""

import contextlib
import socket
from dataclasses import dataclass, field
from ipaddress import IPv4Address

import msgspec

from migrated.core.processor import WAIVABLE
from omdiscd.configuration.config import Config, Hpc, NetworkSection, bad_config, load_config, place_of, section
from omdiscd.configuration.interface_choice import choose_interface
from omdiscd.configuration.numbering import Numbering, load_numbering
from omdiscd.configuration.openmosix_config import FILE_NAME, OpenmosixConfig, read_openmosix_config
from omdiscd.configuration.sections import BalancingForm, FilesForm, MigrationForm
from omdiscd.io.interfaces import default_interface, interface_names
from omdiscd.io.user_names import uid_of
from omprotocol import cluster_key
from omprotocol.errors import MosixError
from omprotocol.paths import Paths
from omprotocol.static_map import StaticMap, refuse_loopback
from omprotocol.text_files import suggestion
from omprotocol.this_machine import find_own, own_addresses, resolve


@dataclass(frozen=True)
class Options:
    """The command-line options; None where not given."""

    interfaces: tuple[str, ...] | None = None
    multicast_ttl: int | None = None


@dataclass(frozen=True)
class DaemonSettings:
    """One consistent set. `interfaces` are names, the primary first. The seeds in `config` are addresses."""

    config: Config
    interfaces: tuple[str, ...] = field(compare=False)
    numbering: Numbering
    key: bytes = field(repr=False)
    warnings: tuple[str, ...] = field(default=(), compare=False)
    """What is wrong in the files without keeping the daemon from running, for the administrator."""
    fixed_interfaces: tuple[str, ...] = ()
    """Equals `interfaces` if an option, a file or the map determines them.  Empty if the daemon has chosen."""


def load_config_and_interfaces(options: Options, paths: Paths) -> tuple[Config, tuple[str, ...]]:
    """Read the configuration and override it with the options. Raises MosixError."""
    config, fixed, _ = _load(options, paths, [])
    return config, fixed or (default_interface(),)


def load_settings(options: Options, paths: Paths) -> DaemonSettings:
    """Read and check all settings. Raises MosixError with file, line and cause. Blocks on files and DNS."""
    warnings: list[str] = []
    config, fixed, numbering = _load(options, paths, warnings)
    network = msgspec.structs.replace(config.network, seeds=_seed_addresses(config.network, paths, warnings))
    config = msgspec.structs.replace(config, network=network)
    key = cluster_key.load(paths.cluster_key)
    interfaces = fixed or (choose_interface(network, paths.state_dir, key),)
    return DaemonSettings(config, interfaces, numbering, key, tuple(warnings), fixed)


def _load(options: Options, paths: Paths, warnings: list[str]) -> tuple[Config, tuple[str, ...], Numbering]:
    config = load_config(paths.config_file)
    _check_sections(config, paths, warnings)
    network = config.network
    if options.multicast_ttl is not None:
        config = msgspec.structs.replace(
            config, network=msgspec.structs.replace(network, multicast_ttl=options.multicast_ttl)
        )
    original = read_openmosix_config(paths.etc_dir / FILE_NAME)
    warnings += original.warnings
    numbering = load_numbering(paths.map_file)
    interfaces = options.interfaces or network.interfaces or original.interfaces
    if options.interfaces:
        warnings += _missing_interfaces(interfaces, "option -i: ")
    elif network.interfaces:
        warnings += _missing_interfaces(interfaces, place_of(paths.config_file, ("network", "interfaces")))
    elif original.interfaces:
        warnings += _missing_interfaces(interfaces, original.places["AUTODISCIF"])
    if numbering.table is not None and not network.address:
        try:
            refuse_loopback(numbering.table)
        except MosixError as error:
            warnings.append(error.message)
        if not options.interfaces:
            interfaces = _interfaces_in_map(numbering.table, interfaces, original, warnings)
    return config, interfaces, numbering


def _check_sections(config: Config, paths: Paths, warnings: list[str]) -> None:
    """Check the sections that belong to other parts of the daemon, before those parts are made."""
    path = paths.config_file
    balancing = section(config.balancing, BalancingForm, path, "balancing")
    for key, users in (("include_users", balancing.include_users), ("exclude_users", balancing.exclude_users)):
        unknown = [user for user in users if uid_of(user) is None]
        warnings += [f"{place_of(path, ('balancing', key))}{key}: there is no user {user!r}" for user in unknown]
    for key in ("include_programs", "exclude_programs"):
        mistakes = [(entry, why) for entry in getattr(balancing, key) if (why := _pattern_mistake(entry))]
        warnings += [f"{place_of(path, ('balancing', key))}{key}: {entry!r} {why}" for entry, why in mistakes]
    section(config.mfs, FilesForm, path, "mfs")
    section(config.hpc, Hpc, path, "hpc")
    migration = section(config.migration, MigrationForm, path, "migration")
    if migration.first_port > migration.last_port:
        why = f"migration.first_port ({migration.first_port}) is above last_port ({migration.last_port})"
        raise bad_config(path, why, ("migration", "first_port" if "first_port" in config.migration else "last_port"))
    if unknown := [name for name in migration.waive_cpu_features if name not in WAIVABLE]:
        hint = suggestion(unknown[0], sorted(WAIVABLE))
        why = f"{unknown[0][:40]!r} is no processor feature that can be waived; {hint}"
        raise bad_config(path, why, ("migration", "waive_cpu_features"))


def _pattern_mistake(pattern: str) -> str:
    """Why an entry of a list of programs is unlikely to match anything; empty if it may."""
    if pattern != pattern.strip():
        return "begins or ends with a space, which counts as part of the name"
    if pattern.startswith(("~", "$")):
        return "is not expanded; write the whole path"
    return "counts as one name; put each name in quotes of its own" if "," in pattern else ""


def _missing_interfaces(names: tuple[str, ...], where: str) -> list[str]:
    """These are only warnings, because the daemon also uses an interface that appears later."""
    known = interface_names()
    return [f"{where}there is no interface {name!r}; {suggestion(name, known)}" for name in names if name not in known]


def _interfaces_in_map(
    table: StaticMap, configured: tuple[str, ...], original: OpenmosixConfig, warnings: list[str]
) -> tuple[str, ...]:
    """Choose interfaces for a static map: that of MYOMID, else the `configured` ones if in the map, else any in it."""
    if original.own_node is not None:
        try:
            name = find_own(table, original.own_node)[2]
            return tuple(dict.fromkeys((name, *configured))) if name in configured else (name,)
        except MosixError as error:
            warnings.append(f"{original.places['MYOMID']}MYOMID={original.own_node} is ignored: {error.message}")
    listed = [
        name.partition(":")[0]
        for name, address in own_addresses()
        if table.node_at(address) is not None and not address.is_loopback
    ]
    preferred = configured
    with contextlib.suppress(MosixError):  # a node with a map needs no default route
        preferred = configured or (default_interface(),)
    if not listed or set(listed) & set(preferred):
        return preferred
    if configured:
        warnings.append(f"Using {listed[0]} instead of {', '.join(configured)}: only its address is in {table.source}.")
    return (listed[0],)


def _seed_addresses(network: NetworkSection, paths: Paths, warnings: list[str]) -> tuple[str, ...]:
    """Resolve the seeds. An unknown name is only a warning, so that a removed machine does not stop the others."""
    found = []
    own_name = socket.gethostname().partition(".")[0]
    for seed in network.seeds:
        address = resolve(seed)
        if address is None:
            why = "the host name is not known"
        elif address == seed or network.address.startswith("127.") or not IPv4Address(address).is_loopback:
            found.append(address)
            continue
        elif seed.partition(".")[0] == own_name:
            continue  # one list of seeds serves all nodes
        else:
            why = f"it resolves to {address}, which is this machine"
        where = place_of(paths.config_file, ("network", "seeds"))
        warnings.append(f"{where}the seed {seed!r} is ignored: {why}. Correct it here or in /etc/hosts, then restart.")
    return tuple(found)
