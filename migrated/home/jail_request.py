"""What home tells a host about a process, so that its jail looks like home."""

import os

from migrated.home.state import HomeState
from migrated.inplace.id_claims import STEP
from migrated.linux.clock import uptimes_ns
from migrated.linux.fork_with_pid import unused_pid_range
from migrated.mfs.mount_point import recorded_mount_point
from migrated.probe.job_limits import limits_of
from migrated.probe.sched_attributes import read_attributes
from migrated.probe.status import personality_of
from migrated.resources.interface.home_side import Move
from migrated.wire.messages import JailFacts, Prepare


def preparation(home: HomeState, move: Move) -> Prepare:
    """Build the Prepare message, which describes the frozen tree to the target of `move`.  Raises OSError."""
    prepare, dumped = Prepare(_jail_facts(home), [], home.originals.descendants.pids), move.dumped
    if dumped is None:
        prepare.relays = home.relays.specs()
        prepare.attributes = read_attributes(one.facts.pid for one in home.tree.all_processes)
    else:
        prepare.relays = home.relays.specs(dumped.keys, dumped.unread)
        prepare.attributes = dumped.attributes
        prepare.jail["personality"] = dumped.personality
    home.describe_processors(prepare, move.target)
    for kind in home.kinds:
        kind.describe(prepare, move)
    return prepare


def _jail_facts(home: HomeState) -> JailFacts:
    """The fields of a JailSpec that home supplies."""
    facts = home.tree.facts
    home.remote_pids = unused_pid_range(home.id_claim.begin(2 * STEP).start)
    groups = {one.facts.pgid for one in home.tree.all_processes}
    return {
        "pid": facts.pid,
        "ppid": facts.ppid,
        "pgid": facts.pgid,
        "sid": facts.sid,
        "uid": facts.uid,
        "gid": facts.gid,
        "groups": list(facts.groups),
        "hostname": os.uname().nodename,
        "start_ticks": {facts.pid: facts.start_ticks, **home.originals.descendants.start_ticks},
        "personality": personality_of(facts.pid),
        "foreground_pgid": facts.foreground_pgid if facts.foreground_pgid in groups else 0,
        "mfs_at_home": recorded_mount_point(home.run_dir),
        "clocks_ns": uptimes_ns(),
        "children_from": home.remote_pids.start,
        "children_until": home.remote_pids.stop,
        "limits": limits_of(facts.pid),
    }
