"""Whether moving one process pays, by one of two rules (docs/dev/balancing.md).

The life of a process whose program is unknown is a guess, so its move must gain many times its cost. If earlier runs
tell how long it will live, the move need only take clearly more work off this node than it adds.

With `mosrun --wide` the user says that the work is worth spreading. Its guessed life then counts like a known life,
once the process has run for as long as a small process must. Otherwise a worker that has imported large libraries
would stay for much of its job.
"""

from typing import NamedTuple

from balancer.facts import PeerFacts, ProcessFacts, View, is_idle
from balancer.gain import away_loss, burden, cpu_weight, lasting_s, relief
from balancer.links import LAN
from balancer.migration_cost import MoveCost, lost_s, prior_of
from balancer.reasons import NotMoved, Unfit

COMPILER_LIFE_S = 10.0
"""A compiler moves only if so much CPU time is left to it.  Its move takes about 2 s from the rest of the build, while
starting the next compiler elsewhere evens out the load almost for free."""
_LARGE_BYTES = 32e6
_CHEAP_BYTES = 128e6
"""A larger process gets no earlier move to an idle node.  It may still be loading, or about to start its helpers."""
_SMALL_BYTES = 20e6
"""The size of a bare interpreter."""
_LIVES_PER_SLOW_MOVE = 20
"""A process of unknown life crosses a slow link only when it is so many times older than that takes.  If it then ends
at once, it has lost 5 %."""
ENDS_SOON = NotMoved.ENDS_SOON()


def ends_soon(process: ProcessFacts) -> bool:
    """Whether this is a compiler that is not worth a move for the sake of the load."""
    left_s = process.cpu_s if process.remaining_s is None else process.remaining_s
    return process.is_placeable_compiler and left_s < COMPILER_LIFE_S


def too_far(process: ProcessFacts, peer: PeerFacts) -> str:
    """Why the process is too young to cross the link to `peer` for the sake of the load; empty if it is not."""
    if not peer.link.is_slow or process.is_sure:
        return ""
    move_s = prior_of(peer.link).seconds(process.rss_bytes)
    return Unfit.NODE_FAR(move_s=f"{move_s:.1f}") if process.age_s < _LIVES_PER_SLOW_MOVE * move_s else ""


class Offer(NamedTuple):
    """The terms of a move to one node, in seconds of waiting.

    Per second, the target's processes wait `added` longer and `loss` goes to calls home. The move pays if `gain`
    exceeds `needed`.
    """

    added: float
    loss: float
    gain: float
    needed: float


def backlog_s(view: View) -> float:
    """The CPU time that the processes here are expected to need yet."""
    return sum([_remaining_s(process) for process in view.processes if not process.held])


def _remaining_s(process: ProcessFacts) -> float:
    return (process.cpu_s if process.remaining_s is None else process.remaining_s) * min(1.0, process.demand)


def _work_from_pool_s(process: ProcessFacts, left_s: float, share: float) -> float:
    """The CPU time left to a worker that gets a processor of its own, if each worker would have `left_s` to do here.

    It then takes more tasks from the queue than its siblings, which each have `share` of a processor.
    """
    return left_s * process.pool_workers / (process.pool_workers * share + 1)


def _is_idle(peer: PeerFacts) -> bool:
    return not (peer.refuses or peer.distrust) and is_idle(peer.load, peer.cpus)


class Prospect:
    """What moving one process saves here, and for how long. `backlog`: the result of `backlog_s`."""

    def __init__(self, view: View, process: ProcessFacts, backlog: float) -> None:
        own = view.own
        self._view, self._process = view, process
        self._share = min(1.0, own.cpus / max(1.0, own.load))
        self._widens_job = process.is_wide and any(map(_is_idle, view.peers))
        """Whether the process has its user's consent to spread, and could get an idle processor."""
        self.saved = relief(own, process, view.nodes)
        self._to_home = view.link_to(process.home) if process.home != own.node else LAN
        if process.remaining_s is None:
            self.life_s, lasting = self._guessed_life_and_lasting_s()
        else:
            self.life_s = process.remaining_s
            queued_s = (backlog - _remaining_s(process)) / max(1.0, own.cpus)
            lasting = min(self.life_s, max(own.steady_s, queued_s))
        self._lasting_s = lasting
        self.cost_s, self.lasting_s = self.cost_and_lasting_s(view.move_cost)

    def _guessed_life_and_lasting_s(self) -> tuple[float, float]:
        """Half of the work is taken to be done, unless the queue of a pool shows more, or all that is left."""
        process, own, limits = self._process, self._view.own, self._view.limits
        left_s, queued_s = process.cpu_s, 0.0
        if (queued := process.queued) is not None:
            queued_s = queued.left_s / self._share
            left_s = max(0.0 if queued.are_all else left_s, queued.left_s * own.speed)
        life_s = max(limits.least_life_s, left_s)
        lasting = min(life_s, lasting_s(process, own, limits))
        if self._widens_job:
            life_s = max(life_s, _work_from_pool_s(process, left_s, self._share))
            # Any overload is an imbalance then.
            imbalance_s = max(own.steady_s, queued_s, own.crowded_s if process.rss_bytes < _CHEAP_BYTES else 0.0)
            lasting = max(lasting, min(life_s, imbalance_s))
        return life_s, lasting

    def too_young(self) -> str:
        """Why the process must first show that it lives longer than a move takes; empty if it need not."""
        view, process = self._view, self._process
        if ends_soon(process):
            return ENDS_SOON
        if self._is_loading():
            return NotMoved.LOADING()
        least_s = min(self.cost_s, view.move_cost.mean_s) * view.own.speed
        if process.is_sure or process.cpu_s >= least_s:
            return ""
        return f"it has used {process.cpu_s:.2f} s of CPU time, less than the {least_s:.2f} s that a move costs"

    def offer(self, peer: PeerFacts) -> Offer:
        """The terms of a move to `peer`."""
        view, process = self._view, self._process
        added = burden(peer, process, view.nodes)
        loss = away_loss(process, view.own.node, peer.node, view.limits, peer.link, self._to_home)
        if view.own.node == process.home or (peer.link.is_slow and peer.node != process.home):
            # The calls take time on both nodes, which delays the processes on each.
            per_cpu_s = max(process.program_loss * peer.link.slowness, loss / max(0.01, self._share * process.demand))
            loss = max(loss, per_cpu_s * (self.saved + added) / 2)
        rate = cpu_weight(process) * (self.saved - added) - loss
        model = peer.move_cost or view.move_cost
        cost_s, lasting = self.cost_and_lasting_s(model)
        return Offer(added, loss, rate * lasting, self._needed(added, cost_s, model))

    def cost_and_lasting_s(self, model: MoveCost) -> tuple[float, float]:
        """What the move costs by this model, and for how long its gain lasts once the memory has been copied."""
        size = self._process.rss_bytes
        copying_s = model.transfer_s(size) * self._share * self._view.own.speed
        return self._cost_of(size, model), max(0.0, self._lasting_s - copying_s)

    def _needed(self, added: float, cost_s: float, model: MoveCost) -> float:
        view, process = self._view, self._process
        if_known = view.limits.known_kappa * cost_s * view.own.speed * max(0.0, self.saved - added)
        if process.remaining_s is not None:
            return if_known
        if_guessed = view.limits.kappa * cost_s
        # A pool's queue already evens out the work between busy nodes.
        if self._widens_job or (process.is_wide and process.pool_workers == 1):
            least = max(view.limits.known_kappa * cost_s, view.limits.kappa * self._cost_of(_SMALL_BYTES, model))
            return min(if_guessed, max(if_known, least))
        return if_guessed

    def _is_loading(self) -> bool:
        """Jobs that may outgrow the node must not wait for the end of their growth."""
        view, process = self._view, self._process
        is_growing = process.rss_bytes > _LARGE_BYTES and process.soon_bytes > process.rss_bytes / 2
        if not is_growing or process.is_sure or process.cpu_s >= view.limits.least_life_s:
            return False
        return view.own.mem_used + 2 * sum([one.soon_bytes for one in view.processes]) < view.own.mem_total

    def _cost_of(self, size_bytes: float, model: MoveCost) -> float:
        """The prior is a freeze time, of which a crowded process loses only its share."""
        return model.seconds(size_bytes) if model.moves else lost_s(model.seconds(size_bytes), self._share)
