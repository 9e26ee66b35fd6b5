"""Which processes the balancer may move by itself: the jobs of users, not services and desktop programs.

A job of `mosrun -l` or `mosrun --wide` is a job even inside a service.

Pure. Locks, the nodes that a user allows and `cantmove` are checked elsewhere; `migrate` ignores these rules.
"""

import re
from collections.abc import Collection
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase

from balancer.reasons import ADMINISTRATOR
from migrated.linux import process_title
from omdiscd.balancing.sampling.sampler import Seen
from omprotocol.catalog import Catalog
from omprotocol.known_programs import profile_of
from omprotocol.no_remedy import NOT_NEEDED
from omprotocol.process_rows import FIRST_ORDINARY_UID

OWN = frozenset({"omdiscd", "criu", *process_title.NAMES})
"""The processes that carry out moves."""
COMMANDS = frozenset({
    "showmap", "migrate", "mosctl", "mosrun", "mps", "mtop", "mosmon", "setpe", "omlab", "omsim", "openmosixview",
    "openmosixprocs", "openmosixanalyzer", "openmosixhistory", "openmosixmigmon", "openmosixcollector", "nomig",
    "runhome", "runon", "cpujob", "iojob", "nodecay", "slowdecay", "fastdecay", "omsetup", "openmosixmetrics",
    "mostime",
})  # fmt: skip
_CONSENT = "Start it with mosrun -l or mosrun --wide."
_OWN_MODULE = re.compile(r"(moscmd|migrated|omdiscd|omlab|openmosixview)\.[a-z_.]+")
_USER_SERVICE = re.compile(r"/user@\d+\.service/(init\.scope|([^/]+\.slice/)*[^/]+\.service)(/|$)")
_OF_SLURM = re.compile(r"/system\.slice/(slurmd\.service|([^/]+_)?slurmstepd\.scope)(/|$)")


class Exempt(Catalog):
    """The reasons for which the balancer leaves a process alone."""

    PART_OF_OPENMOSIX = "it is part of openMosix", NOT_NEEDED
    EXCLUDED_USER = "its user is in exclude_users in openmosix.toml", ADMINISTRATOR
    EXCLUDED_PROGRAM = "it is in exclude_programs in openmosix.toml", ADMINISTRATOR
    INTERACTIVE_SHELL = "it is a shell on a terminal", "Let it start the work as a program of its own."
    SESSION_LEADER = "it leads a login session", "Start it from a shell, not in place of one."
    DESKTOP_CLIENT = "it is connected to a {server} server", "Start it without display and sound, if it can do without."
    SYSTEM_SERVICE = "it is a system service", _CONSENT
    SERVICE_OF_USER = "it is a service of systemd --user", _CONSENT
    SYSTEM_ACCOUNT = "it belongs to the system (a system account, outside any login session)", _CONSENT
    COMMON_LIMIT = "its programs would share the {limit} of {group}, which cannot span nodes", ADMINISTRATOR


PART_OF_OPENMOSIX = Exempt.PART_OF_OPENMOSIX()


@dataclass(frozen=True)
class Selection:
    """The administrator's lists: uids, and shell patterns for the names of programs."""

    include_users: frozenset[int] = frozenset()
    exclude_users: frozenset[int] = frozenset()
    include_programs: tuple[str, ...] = ()
    exclude_programs: tuple[str, ...] = ()
    includes_services: bool = False

    def for_job(self, *, has_consent: bool) -> Selection:
        """The selection that holds for one process.  See `ProcessRules.consent`."""
        return replace(self, includes_services=True) if has_consent else self

    def exclusion(self, uid: int, names: Collection[str]) -> str:
        """Why the lists exclude this user, or the program with these names; empty if they do not."""
        if uid in self.exclude_users:
            return Exempt.EXCLUDED_USER()
        return Exempt.EXCLUDED_PROGRAM() if _matches(self.exclude_programs, names) else ""


NO_LISTS = Selection()


def is_part_of_openmosix(seen: Seen, names: Collection[str] = ()) -> bool:
    """Whether the process is the daemon, one of its helpers or an openMosix command.

    For `names` see `exempt_reason`.
    """
    return seen.command in OWN or any(
        name in COMMANDS or _OWN_MODULE.fullmatch(name) for name in (seen.command, *names)
    )


def exempt_reason(
    seen: Seen,
    control_group: str,
    names: Collection[str] = (),
    server: str = "",
    lists: Selection = NO_LISTS,
    is_script: bool = False,
) -> str:
    """Why the balancer leaves this process alone; empty when it may move it.

    `control_group`: its cgroup path; `names`: further names and paths of its program; `server`: the kind of desktop
    server that it is connected to, if any; `is_script`: it is a shell that nobody types into.
    """
    if is_part_of_openmosix(seen, names):
        return PART_OF_OPENMOSIX
    if excluded := lists.exclusion(seen.uid, (seen.command, *names)):
        return excluded
    if _matches(lists.include_programs, (seen.command, *names)):
        return ""
    if profile_of(seen.command).serves_terminal and seen.terminal and not is_script:
        return Exempt.INTERACTIVE_SHELL()
    if seen.session == seen.pid and seen.terminal:
        return Exempt.SESSION_LEADER()
    if server:
        return Exempt.DESKTOP_CLIENT(server=server)
    return "" if lists.includes_services or seen.uid in lists.include_users else _service_reason(seen, control_group)


def remedy_for(exempt: str, uid: int) -> str:
    """What lifts this result of `exempt_reason`, if a list of the administrator's does; otherwise empty."""
    if exempt not in (Exempt.SYSTEM_SERVICE(), Exempt.SERVICE_OF_USER(), Exempt.SYSTEM_ACCOUNT()):
        return ""
    return (
        f"{_CONSENT} To have all such processes moved, add {uid} to [balancing] include_users in openmosix.toml, and"
        " restart omdiscd. `migrate` moves them regardless."
    )


def _service_reason(seen: Seen, control_group: str) -> str:
    if seen.uid >= FIRST_ORDINARY_UID and _OF_SLURM.search(control_group):
        return ""
    if "/system.slice/" in control_group or control_group.startswith("/init.scope"):
        return Exempt.SYSTEM_SERVICE()
    # Some terminal emulators run as user services, and the jobs started in them with them.
    if _USER_SERVICE.search(control_group) and not seen.terminal:
        return Exempt.SERVICE_OF_USER()
    if seen.uid >= FIRST_ORDINARY_UID or "/user.slice/" in control_group or seen.terminal:
        return ""
    return Exempt.SYSTEM_ACCOUNT()


def _matches(patterns: Collection[str], names: Collection[str]) -> bool:
    return any(fnmatchcase(name, pattern) for pattern in patterns for name in names)
