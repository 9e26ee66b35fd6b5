"""Entry point of a standing shim, which reads a StandingSpec as JSON on standard input.

Like a guest shim, it opens its ports, prints them, forks the FUSE proxy and waits for home.  It ends with its link.
"""

import asyncio
import sys
from pathlib import Path

import msgspec

from migrated.guest.connections import Listeners, accepting_home, admit_strays, fork_fuse_proxy, open_ports
from migrated.guest.main import set_up_shim
from migrated.guest.migrate_in import in_background
from migrated.guest.root import GuestRoot
from migrated.guest.standing.admitted_account import AdmittedAccount
from migrated.guest.standing.shim import StandingShim
from migrated.jail.guest_records import GuestSpec
from migrated.linux.process_title import set_title
from migrated.mfs.client.job_numbers import JobNumbers
from migrated.mfs.mount_point import recorded_mount_point
from migrated.mfs.protocol.sequence import Order
from migrated.wire.placed_records import StandingRecords
from migrated.wire.standing_offer import StandingSpec
from omprotocol.certificates import server_context


def main() -> int:
    """Run one standing shim to its end."""
    standing = msgspec.json.decode(sys.stdin.buffer.read(), type=StandingSpec)
    set_title("standing", f"for user {standing.owner.uid} of node {standing.home}")
    run_dir, spec = Path(standing.run_dir), _guest_spec(standing)
    set_up_shim(spec)
    records = StandingRecords(
        run_dir,
        standing.migration_id,
        standing.owner,
        standing.home,
        standing.home_id,
        has_private_uid=bool(spec.private_uid),
        account=spec.user,
    )
    listeners = open_ports(spec)
    server_context(spec.identity)  # cached before the fork, so that the child inherits it
    root, order = fork_fuse_proxy(spec, listeners.files, JobNumbers(recorded_mount_point(run_dir)))
    listeners.files.close()
    asyncio.run(_serve(standing, spec, records, listeners, root, order))
    return 0


async def _serve(
    standing: StandingSpec, spec: GuestSpec, records: StandingRecords, ports: Listeners, root: GuestRoot, order: Order
) -> None:
    async with in_background(admit_strays(ports.pages)), accepting_home(spec, ports.control, order) as link:
        if link is None:
            root.end()
        else:
            account = AdmittedAccount(spec.uid, _declared_account(spec))
            await StandingShim(spec, standing.owner, account, link, root, records, ports.pages).run()


def _declared_account(spec: GuestSpec) -> str:
    """The account of this node whose uid the jobs have; "" if they have a private uid, or root's."""
    return spec.user if spec.uid and not spec.private_uid else ""


def _guest_spec(standing: StandingSpec) -> GuestSpec:
    """What all jobs have in common.  PID 0 stands for the jail."""
    shared = msgspec.structs.asdict(standing)
    del shared["owner"]
    return GuestSpec(**shared, pages_from=standing.home, uid=standing.owner.uid, pid=0, command="")
