"""The state of one placed job at home.  It is that of a home shim, so that the same code can serve and recall it."""

from functools import partial
from pathlib import Path
from typing import cast

from migrated.catch.description import ProgramStart
from migrated.core.commit_states import State
from migrated.core.recall import Cause
from migrated.home.journal import Record
from migrated.home.state import HomeSpec, HomeState
from migrated.placer.journal import PlacedJournal
from migrated.placer.lock import PlacedLock
from migrated.probe.status import boot_id
from migrated.registry.table import PLACER_SIDES
from migrated.resources.interface.placed_home import JobStart, PlacerSide
from migrated.wire.placed_records import PlacerRecords
from migrated.wire.standing_requests import PlacerSpec
from omprotocol.paths import Paths


class PlacerSite:
    """What all jobs of a placer share."""

    def __init__(self, spec: PlacerSpec, records: PlacerRecords) -> None:
        self.spec, self.records = spec, records
        self.run_dir = Path(spec.run_dir)
        self.away_dir = self.run_dir / "away"
        self.journal = PlacedJournal(Paths(run_dir=self.run_dir, state_dir=Path(spec.state_dir)).journal_dir)
        self.boot_id = boot_id()


class JobState(HomeState):
    """Begins in the state AWAY, which is journaled only when the job gets the usual deputy."""

    lock: PlacedLock

    def __init__(self, site: PlacerSite, placement: JobStart, pidfd: int) -> None:
        self.placement, self._run_dir = placement, site.run_dir
        program = placement.order.program
        self._work_dir = site.away_dir / str(program.pid)
        spec, record = _home_spec(site.spec, program), _first_record(site, program)
        sides = partial(_placer_sides, placement)
        super().__init__(spec, spec.identity, site.journal, record, PlacedLock(), pidfd, sides)

    def recall(self, cause: Cause, name: str = "") -> None:
        super().recall(cause, name)
        self.placement.need_deputy()

    @property
    def sides(self) -> list[PlacerSide]:
        """The same as `kinds`."""
        return cast("list[PlacerSide]", self.kinds)

    @property
    def run_dir(self) -> Path:
        return self._run_dir

    @property
    def work_dir(self) -> Path:
        return self._work_dir


def _placer_sides(placement: JobStart, home: HomeState) -> list[PlacerSide]:
    return [side(home, placement) for side in PLACER_SIDES]


def _home_spec(spec: PlacerSpec, program: ProgramStart) -> HomeSpec:
    where = spec.node, spec.run_dir, spec.state_dir, spec.identity
    terms = spec.lease_s, spec.grace_s, spec.carry_cpu_time
    settings = spec.recovery, spec.pause_for_ids, spec.compress_memory
    return HomeSpec(program.pid, program.start_ticks, *where, *terms, spec.profile, spec.waived, *settings)


def _first_record(site: PlacerSite, program: ProgramStart) -> Record:
    return Record(
        pid=program.pid,
        start_ticks=program.start_ticks,
        boot_id=site.boot_id,
        migration_id="",
        epoch=1,
        state=State.AWAY,
        home=site.spec.node,
        node=0,
        address="",
        uid=program.owner.uid,
        command="",
    )
