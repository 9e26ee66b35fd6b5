"""Measures how fast crashes are detected, and whether live nodes are wrongly declared dead.

It simulates a converged cluster of real membership cores in which some nodes stall repeatedly and some crash.
"""

import msgspec

from omdiscd.core.claim import ClaimState
from omdiscd.core.member import Member, MemberState
from omdiscd.core.replay_window import ReplayWindow
from omdiscd.simulate.lan import Host, VirtualLan

SETTLE_S = 2.0
SPACING_S = 2.0
"""The time between two crashes."""
WATCHED_S = 12.0
"""How long the simulation continues after the last crash."""
SHORTEST_S, LONGEST_S = 1.0, 4.0
"""How long a node stalls."""
REST_S = LONGEST_S
"""The minimum time between two stalls of a node."""


class Deaths(msgspec.Struct, frozen=True):
    """The results of a run. `known_after_s` has, for each crash and observer, the seconds until it was detected."""

    nodes: int
    known_after_s: tuple[float, ...]
    unknown: int
    """The (crashed node, observer) pairs for which the crash was still undetected at the end."""
    false_deaths: int
    """How often a node declared a live node dead."""


def settled(nodes: int, seed: int, loss: float) -> VirtualLan:
    """A LAN whose nodes all hold their numbers and know each other."""
    lan = VirtualLan(seed, keeps_log=False)
    lan.loss = 1.0
    for number in range(1, nodes + 1):
        lan.start(f"10.77.{number >> 8}.{number & 255}", number=(77 << 16 | number) & 0xFFFF)
    lan.run(SETTLE_S)
    assert all(host.core.claim.state is ClaimState.ACTIVE for host in lan.hosts)
    for host in lan.hosts:
        for other in lan.hosts:
            if other is not host:
                host.core.roster.put(_as_member(other, lan.now))
        host.core.tick(lan.now, 0.0)
    lan.loss = loss
    lan.run(SETTLE_S)
    return lan


def _as_member(host: Host, now: float) -> Member:
    me = host.core.speech.announcement(now)
    return Member(
        node=host.core.node,
        boot_id=host.boot_id,
        addresses=me.addresses,
        gossip_port=me.gossip_port,
        peer_port=me.peer_port,
        name=me.name,
        version=me.version,
        incarnation=me.incarnation,
        state=MemberState.ALIVE,
        heard_at=now,
        state_since=now,
        active_since=now - SETTLE_S,
        window=ReplayWindow(host.counter),
    )


def simulate_deaths(nodes: int, seed: int, *, deaths: int = 3, stopped_share: float = 0.1, loss: float = 0.0) -> Deaths:
    """Crash `deaths` nodes while, at any time, a share of the others is stalled for 1 to 4 s."""
    lan = settled(nodes, seed, loss)
    draw = lan.rng
    stopped_until: dict[int, float] = {}
    died: dict[int, float] = {}
    end = lan.now + deaths * SPACING_S + WATCHED_S
    next_death = lan.now + SPACING_S
    while lan.now < end:
        for host in lan.hosts:
            host.is_stopped = stopped_until.get(host.core.node, 0.0) > lan.now
        wanted = round(stopped_share * nodes) - sum(host.is_stopped for host in lan.hosts)
        rested = [host for host in lan.hosts if stopped_until.get(host.core.node, 0.0) + REST_S <= lan.now]
        for host in draw.sample(rested, min(max(0, wanted), len(rested))):
            host.is_stopped = True
            stopped_until[host.core.node] = lan.now + draw.uniform(SHORTEST_S, LONGEST_S)
        if len(died) < deaths and lan.now >= next_death:
            victim = draw.choice(lan.hosts)
            died[victim.core.node] = lan.now
            lan.kill(victim)
            next_death += SPACING_S
        lan.run(0.25)
    known = [
        at - died[node]
        for host in lan.hosts
        for node, at in {node: at for at, node in host.deaths}.items()
        if node in died and at >= died[node]
    ]
    false = sum(node not in died or at < died[node] for host in lan.hosts for at, node in host.deaths)
    return Deaths(nodes, tuple(sorted(known)), len(died) * len(lan.hosts) - len(known), false)
