"""What the observations about a node mean, in words for the administrator.  Pure."""

from collections.abc import Collection, Mapping, Sequence
from typing import Annotated

import msgspec

from migrated.core.compatibility import CLOCK_TOLERANCE_S, Profile, crossing_waiver, dotted
from migrated.core.processor import lacking
from omdiscd.configuration.config import NetworkSection
from omdiscd.core.admin import AdminSettings
from omdiscd.doctor.finding import Finding, judged

USERS_MAX = 5000
_SHOWN = 3
UserNames = Annotated[list[tuple[int, Annotated[str, msgspec.Meta(max_length=64)]]], msgspec.Meta(max_length=USERS_MAX)]
"""The uid and name of each ordinary account."""
_SWITCHES = {
    "drain": "it takes no guests; run `mosctl undrain`",
    "block": "it takes no guests; run `mosctl noblock`",
    "stay": "the balancer moves no process away from it; run `mosctl nostay`",
    "lstay": "the balancer leaves its own processes at home; run `mosctl nolstay`",
    "quiet": "it does not tell its load, so no balancer chooses it; run `mosctl noquiet`",
}


def switches(settings: AdminSettings, refusal: str | None) -> list[Finding]:
    """The check `switches`. They are set on purpose, so none is a failure. `refusal`: why it takes no guests now."""
    if settings.stopped:
        limits = ["openMosix is stopped on this node, so it takes no part; run `mosctl start`"]
    else:
        limits = [f"{name} is set: {effect}" for name, effect in _SWITCHES.items() if getattr(settings, name)]
        if refusal and not (settings.block or settings.drain):
            limits.append(refusal)
    return [Finding("switches", "skipped", text) for text in limits] or [Finding("switches", "ok", "it takes part")]


def shell(why_jobs_stay: str) -> Finding:
    """The check `shell`, from the balancer's reason to leave all children of the caller at home, if it has one."""
    if why_jobs_stay:
        return Finding("shell", "skipped", f"a job of this shell stays at home: {why_jobs_stay}")
    return Finding("shell", "ok", "no setting keeps the jobs of this shell at home")


def compatibility(own_release: str, own: Profile, release: str, theirs: Profile, obstacle: str) -> list[Finding]:
    """The checks `release`, `migration` and `processor`. `obstacle`: why no process may go there, or empty."""
    mismatch = [] if release == own_release else [f"it has {release}, this node {own_release}; upgrade the older"]
    if own.protocol != theirs.protocol:
        return judged("release", [obstacle], "")
    if theirs.problem:
        why = f"it cannot take guests: {theirs.problem}; then reload omdiscd there"
        return [*judged("release", mismatch, release), Finding("migration", "failed", why)]
    if own.problem:
        return [*judged("release", mismatch, release), Finding("processor", "skipped", "this node cannot migrate")]
    if own.criu[:2] != theirs.criu[:2]:
        return judged("release", [*mismatch, obstacle], "")
    return [
        *judged("release", mismatch, f"{release}, CRIU {dotted(theirs.criu)}"),
        _processors(own, theirs, obstacle),
    ]


def _processors(own: Profile, theirs: Profile, obstacle: str) -> Finding:
    if obstacle and crossing_waiver(own, theirs):
        placed = "any program" if own.processor.has_avx512 else "compilers"
        return Finding("processor", "skipped", f"{obstacle}; {placed} of this node can be started there")
    if obstacle and not (own.catches_sigill and theirs.catches_sigill):
        return Finding("processor", "failed", f"{obstacle}; or leave unequal_processors on at both nodes")
    if obstacle:
        return Finding("processor", "failed", obstacle)
    lacks = {"it": lacking(theirs.processor, own.processor), "this node": lacking(own.processor, theirs.processor)}
    differences = [f"{who} lacks {', '.join(names)}" for who, names in lacks.items() if names]
    remedy = ["a process that needs one of these is moved"] if differences and theirs.catches_sigill else []
    return Finding("processor", "ok", "; ".join(["processes can run on both", *differences, *remedy]))


def clocks(own_s: tuple[float, float], theirs_s: tuple[float, float] | None) -> Finding:
    """The check `clock`, from each node's time of day at the question and at the answer of one request.

    The question arrives after it was sent, and so does the answer.  A delay therefore never counts as a difference.
    """
    if theirs_s is None:
        return Finding("clock", "skipped", "its release does not tell the time")
    difference_s, direction = max((own_s[0] - theirs_s[0], "behind"), (theirs_s[1] - own_s[1], "ahead of"))
    if difference_s <= CLOCK_TOLERANCE_S:
        return Finding("clock", "ok", f"the same time, within {CLOCK_TOLERANCE_S:g} s")
    why = (
        f"its clock is {difference_s:.0f} s {direction} this node's, so no job moves there; "
        "synchronise both, as with `timedatectl set-ntp true`"
    )
    return Finding("clock", "failed", why)


def datagrams(network: NetworkSection, has_seeds: bool, here: Collection[str], there: Collection[str]) -> list[Finding]:
    """The checks `multicast` and `udp`, from the paths (`omdiscd.io.datagrams`) on which each heard the other."""
    ports = {"discovery": network.discovery_port, "gossip": network.gossip_port}
    lost = [
        f"UDP {port} of {network.group} does not arrive {where}"
        for path, port in ports.items()
        if (where := _sides(path not in here, path not in there))
    ]
    if not network.multicast:
        multicast = Finding("multicast", "skipped", "it is switched off")
    elif not lost:
        multicast = Finding("multicast", "ok", f"{network.group}, UDP {ports['discovery']} and {ports['gossip']}")
    elif has_seeds:
        multicast = Finding("multicast", "skipped", "it does not pass, but the seeds or the map take its place")
    else:
        cure = "allow that group and IGMP in the firewall and the switch, or set [network] seeds on this node"
        multicast = Finding("multicast", "failed", f"{', '.join(lost)}; {cure}")
    where = _sides("unicast" not in here, "unicast" not in there)
    failure = f"UDP {network.gossip_port} does not arrive {where}; open that port in the firewall"
    return [multicast, *judged("udp", [failure] if where else [], f"port {network.gossip_port}, both ways")]


def streams(there: Mapping[int, str], here: Mapping[int, str], untried: Sequence[str]) -> list[Finding]:
    """The check `tcp`, from each port that was tried on either side and its error, empty for none."""
    failures = [
        f"TCP {', '.join(map(str, closed))} cannot be reached {where} ({tried[closed[0]]}); "
        "open the peer port, the MFS port and the whole range for guests in the firewall, "
        "or wait if omdiscd has just started"
        for where, tried in (("there", there), ("here", here))
        if (closed := sorted(port for port, error in tried.items() if error))
    ]
    return judged("tcp", [*failures, *untried], f"ports {', '.join(map(str, sorted({*there, *here})))}, both ways")


def _sides(here: bool, there: bool) -> str:
    return " or ".join(side for side, is_so in (("here", here), ("there", there)) if is_so)
