"""Decides when a job is saved or checked, whether it is protected, and what its user is told.  Pure.

A *problem* is a sentence that says why the job is not protected.  Times are seconds on one monotonic clock.
"""

import math
from typing import Final

from omprotocol.checkpoint_save import SaveFindings, SaveKind

LOOK_S: Final = 10.0
"""Between two looks at the job's traits.  A change takes two looks and a check, and is to be told within a minute."""
FIRST_RETRY_S: Final = 30.0
"""After a failure.  The pause then doubles, since each attempt stops the job and brings it home."""
_GETS_HANGUP: Final = "it does not ignore SIGHUP, so closing this terminal would end it unsaved. Start it with setsid."


class JobProtection:
    """The saver's state.  The saver reports each event, and asks what is due.

    `advice`: how to protect the processes with which the job shares something.
    """

    def __init__(self, every_s: int, advice: str, now_s: float) -> None:
        self._every_s, self._advice, self._traits = every_s, advice, _TraitHistory()
        self._save_at_s = now_s + every_s
        self._retry_at_s, self._retry_pause_s = math.inf, FIRST_RETRY_S
        self._next_attempt = SaveKind.CHECK
        """RUN while a periodic save is owed."""
        self._save_problem = self._look_problem = self._list_problem = self._told_problem = ""
        self._notices: list[str] = []
        self._told_notices = 0
        self.gets_hangup = False
        """As the last save or check has found."""

    @property
    def problem(self) -> str:
        """For the daemon's list; "" if there is none."""
        return self._save_problem or self._look_problem

    def pause_s(self, now_s: float) -> float:
        """How long the saver may sleep."""
        return max(0.0, min(LOOK_S, self._save_at_s - now_s))

    def is_save_due(self, now_s: float) -> bool:
        """Whether the time of the periodic save has come."""
        return now_s >= self._save_at_s

    def attempt_due(self, now_s: float) -> SaveKind | None:
        """What a change of the job or an earlier failure calls for.  Ask after a look."""
        is_due = self._traits.has_changed() or now_s >= self._retry_at_s
        return self._next_attempt if is_due and not self._look_problem else None

    def take_warnings(self) -> list[str]:
        """What the user has not been told yet: each notice once, and each change of the problem."""
        warnings, self._told_notices = self._notices[self._told_notices :], len(self._notices)
        if (problem := self.problem or self._list_problem) != self._told_problem:
            warnings.append(f"the job is not protected: {problem}" if problem else "the job is protected again.")
            self._told_problem = problem
        return warnings

    def started(self, shared: list[str], remarks: list[str]) -> None:
        """Both are clauses on what the job shares with other processes.  `remarks` leave it protected."""
        self._save_problem = self._describe([], shared)
        if remarks and not shared:
            self._tell_once(self._describe([], remarks))

    def looked(self, traits: set[str] | None, problem: str) -> None:
        """`traits` is None if they could not be read.  `problem`: one that is plain without a check, or ""."""
        self._look_problem = problem
        if traits is not None:
            self._traits.see(traits)

    def save_passed(self, kind: SaveKind, found: SaveFindings, now_s: float) -> None:
        """A RUN or a CHECK has succeeded."""
        self._retry_at_s, self._retry_pause_s, self._next_attempt = math.inf, FIRST_RETRY_S, SaveKind.CHECK
        self._save_problem, self._look_problem = self._describe(found.unprotected, found.shared), ""
        self.gets_hangup = found.gets_hangup
        if not self._save_problem:  # otherwise they repeat the problem
            for notice in found.notices:
                self._tell_once(notice)
        if found.gets_hangup:
            self._tell_once(_GETS_HANGUP)
        self._end_attempt(kind, now_s)

    def save_failed(self, kind: SaveKind, why: str, now_s: float) -> None:
        """A RUN or a CHECK has failed, and is to be repeated early."""
        self._save_problem = f"no new checkpoint. {why}" if kind is SaveKind.RUN else why
        self._retry_at_s, self._next_attempt = now_s + self._retry_pause_s, kind
        self._retry_pause_s *= 2
        self._end_attempt(kind, now_s)

    def end_failed(self, why: str) -> None:
        """The save for a shutdown or a hangup has failed, and the job runs on."""
        self._save_problem = f"it will not go on after a reboot. {why}"

    def listed(self) -> None:
        """The daemon has the job in its list."""
        self._list_problem = ""

    def listing_failed(self, why: str) -> None:
        """The daemon does not know the job."""
        self._list_problem = f"it will not be saved at a shutdown. {why}"

    def _end_attempt(self, kind: SaveKind, now_s: float) -> None:
        self._traits.note_check(has_passed=not self._save_problem)
        if kind is SaveKind.RUN and self.is_save_due(now_s):
            self._save_at_s = now_s + self._every_s

    def _tell_once(self, notice: str) -> None:
        if notice not in self._notices:
            self._notices.append(notice)

    def _describe(self, unprotected: list[str], shared: list[str]) -> str:
        clauses = "; ".join([*unprotected, *shared])
        return f"{clauses}.{f' {self._advice}' if shared else ''}" if clauses else ""


class _TraitHistory:
    """Compares the job's traits from one look to the next.  A trait counts once it has been seen twice in a row."""

    def __init__(self) -> None:
        self._seen: set[str] | None = None
        self._lasting: set[str] = set()
        self._harmless: set[str] = set()
        self._suspects: set[str] = set()

    def see(self, traits: set[str]) -> None:
        self._lasting, self._seen = traits if self._seen is None else traits & self._seen, traits

    def has_changed(self) -> bool:
        """Whether the job has a new trait, or has lost a trait that it had at a failed check."""
        return self._lasting - self._harmless != self._suspects

    def note_check(self, *, has_passed: bool) -> None:
        if has_passed:
            self._harmless |= self._lasting
        self._suspects = self._lasting - self._harmless
