"""The modes "frequent points" and "with a loss", in which the rows meet recovery."""

import contextlib
import random
import threading
import time
from subprocess import CompletedProcess

from migrated.core.recovery.held_output import ANSWER_S
from omlab.cluster import Cluster
from tests.conformance.conversation import Run
from tests.conformance.protocol import Verdict
from tests.conformance.rows import Row
from tests.support.fault_lab import held
from tests.support.recovery_lab import crash, guest_shims, outlook, reported_losses

MODES = POINTS, LOSS = "frequent points", "with a loss"
KILLED, RECOVERED = "killed", "recovered"
_POINT, _LOSE = "point", "lose"
_POINT_WAIT_S, _REPORT_WAIT_S = 30.0, 5.0
_LOSS_WITHIN_S = 0.1
"""The host is lost while the row makes its checks, or soon after."""
_HOPELESS = ("point-lacks", "point-not-restorable", "point-failed")
_losing = threading.Lock()


class RecoveryRun(Run):
    """Moves the program away, and gives it time for a point.  In the mode LOSS, its next turn then loses the host."""

    def __init__(self, cluster: Cluster, row: Row, mode: str) -> None:
        super().__init__(cluster, row, "away")
        self.moves += [_LOSE, "stay"] if mode == LOSS else [_POINT, _POINT, "home"]
        self._host = cluster.nodes[2]
        self._loss: threading.Timer | None = None
        self._is_next_lost = False

    def verdict(self) -> Verdict:
        """Whatever a row does after a part of it was reported killed, its result is KILLED."""
        verdict = super().verdict()
        if self._loss is not None:
            self._loss.join()
            with contextlib.suppress(TimeoutError):  # the row has ended before the loss
                self.home.wait_for(lambda: verdict.result != "fail" or self._is_reported(), "its loss", _REPORT_WAIT_S)
            if why := reported_losses(self.home).get(self.pid):
                return Verdict(KILLED, why)
            if self._is_recovered():
                if verdict.text.startswith("it lasted "):  # a recovered job has paused
                    verdict = Verdict("pass")
                verdict.place = RECOVERED
        return verdict

    def _is_recovered(self) -> bool:
        return f"process.recovered pid={self.pid} " in self.home.log()

    def _is_reported(self) -> bool:
        return self.pid in reported_losses(self.home) or self._is_recovered()

    def _migrate(self, to: str) -> CompletedProcess[str] | None:
        if to not in (_POINT, _LOSE):
            return super()._migrate(to)
        if to == _LOSE:
            time.sleep(ANSWER_S)  # or home takes the next turn for an answer, and stops holding the row's output
        with contextlib.suppress(TimeoutError, StopIteration):  # it gets no point, or has ended
            self.home.wait_for(self._is_settled, "a point", _POINT_WAIT_S)
        self._is_next_lost = to == _LOSE
        return None

    def _is_settled(self) -> bool:
        row = outlook(self.home, self.pid)
        return not row["where"] or row.get("repeat_s") is not None or row.get("why_lost_code") in _HOPELESS

    def _execute(self, command: str) -> None:
        super()._execute(command)
        if self._is_next_lost:
            self._is_next_lost = False
            self._lose_soon()

    def _lose_soon(self) -> None:
        """Until then the host does not report that the row waits for its next turn, which would void the point."""
        shims, until_lost = guest_shims(self._host, self.pid), contextlib.ExitStack()
        until_lost.enter_context(_losing)
        until_lost.enter_context(held(self._host, "guest-asleep"))
        until_lost.callback(crash, self._host, shims)
        self._loss = threading.Timer(random.uniform(0, _LOSS_WITHIN_S), until_lost.close)
        self._loss.start()
