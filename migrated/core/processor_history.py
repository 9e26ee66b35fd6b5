"""The processors on which a process tree has run, and where to go with an instruction that one of them lacks.  Pure."""

from typing import Final, NamedTuple

import msgspec

from migrated.core.processor import Processor, lacking

_FAULTS_MAX: Final = 256


class FaultSite(NamedTuple):
    """An instruction that has raised SIGILL, by the PID at home and its address."""

    pid: int
    address: int


class ProcessorHistory(msgspec.Struct):
    """`processors`: home's first.  A program may have chosen its instructions on any of them."""

    processors: list[Processor]
    faults: list[tuple[FaultSite, Processor]] = []

    def add(self, processor: Processor) -> None:
        """The tree is about to run on `processor`."""
        if processor not in self.processors:
            self.processors.append(processor)

    def merge(self, other: ProcessorHistory) -> None:
        """Add the history of a process that has become part of the tree."""
        for processor in other.processors:
            self.add(processor)
        for site, processor in other.faults:
            self.note_fault(site, processor)

    def differs_from(self, processor: Processor) -> bool:
        """Whether the tree has run on a processor of another kind."""
        return any(one != processor for one in self.processors)

    def has_other_layout_than(self, processor: Processor) -> bool:
        """Whether the tree has run on a processor with other registers, or with other places for them."""
        return any(one.xsave != processor.xsave for one in self.processors)

    def exceeds(self, processor: Processor) -> bool:
        """Whether the tree may use an instruction that `processor` lacks."""
        return any(lacking(processor, one) for one in self.processors)

    def note_fault(self, site: FaultSite, processor: Processor) -> None:
        """Record that `processor` cannot run the instruction at `site`."""
        if (site, processor) not in self.faults:
            self.faults = [*self.faults[1 - _FAULTS_MAX :], (site, processor)]

    def needs(self, site: FaultSite) -> list[str]:
        """The features that a node must have to try the instruction next; empty if it is invalid everywhere.

        They are those of the first processor that has something beyond all on which the instruction has failed.
        """
        failed = [processor for where, processor in self.faults if where == site]
        for candidate in self.processors:
            needed = [name for name in candidate.features if all(name not in one.features for one in failed)]
            if needed:
                return needed
        return []
