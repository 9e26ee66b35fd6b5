"""A placer without hosts: each job ends at once with status 40 + its node.

With "slow" it commits late.  With "long" it prints the PID of each job, which then runs until it is killed.
"""

import asyncio
import sys
from pathlib import Path

from migrated.catch.description import JobOwner
from migrated.catch.held import HeldProcess
from migrated.catch.intake import Intake
from migrated.core.reasons.placing import StaysHome


async def place(held: HeldProcess) -> None:
    try:
        held.describe()
        if "slow" in sys.argv:
            print("caught", flush=True)
            await asyncio.sleep(1.2)
        await held.commit(lambda _info: None, lambda: None)
    except StaysHome as error:
        await held.release(error.reason)
    else:
        if "long" in sys.argv:
            print(held.pid, flush=True)
        else:
            await held.end(40 + held.node << 8, 0.1)


async def main() -> None:
    async with asyncio.TaskGroup() as tasks:
        intake = Intake(Path(sys.argv[1]), JobOwner(1000, 1000), lambda held: tasks.create_task(place(held)))
        intake.set_hosts([2, 3])
        print("ready", flush=True)
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main())
