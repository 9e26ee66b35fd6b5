"""Runs jobs three times: undisturbed, through a reboot, and through a power cut.  Compares all their files."""

import contextlib
import hashlib
import re
import shutil
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from subprocess import TimeoutExpired

from omlab.node import Node
from omlab.process import NULL, NodeProcess
from tests.restarts.jobs import SOURCES, STEPS, PacedJob
from tests.restarts.machine import JOBS_DIRECTORY, RebootingMachine
from tests.support.clusters import ask
from tests.support.disks import empty_disk

RIGHT, WRONG_IN_SILENCE = "right", "**wrong in silence**"
_USER, _FILE, _REFUSED = "om", "job.ckpt", 125
_OF_MOSRUN = _FILE, f".{_FILE}.lock", f"{_FILE}.out", f"{_FILE}.errors"
_SAVE_FROM, _SAVE_UNTIL, _WRITEBACK_AT, _POWER_CUT_AT = 8, 18, 22, 26
"""Steps.  A job goes on working while it is being saved."""
_STEP_S, _PATIENCE_S = 1.0, 400.0


class JobTrial:
    """The runs of one job.  `is_saved`, `after_reboot` and `after_power_cut` are the results; `said` explains them."""

    def __init__(self, job: PacedJob) -> None:
        self.job, self.is_saved = job, True
        self.after_reboot = self.after_power_cut = self.said = ""
        self._directory, self._pace = f"{JOBS_DIRECTORY}/{job.name}", f"/run/pace/{job.name}"
        self._expected: dict[str, bytes] = {}
        self._pid = 0

    def run_undisturbed(self, node: Node) -> None:
        with self._start(node, STEPS + 1) as process:
            assert process.wait(_PATIENCE_S) == 0, self._read(node, f"{_FILE}.errors")
        self._expected = self._digests(node)

    def start_protected(self, node: Node) -> NodeProcess:
        """Returns when the job is ready for its save."""
        process = self._start(node, _SAVE_FROM, "mosrun", "-l", "--checkpoint", _FILE)
        self.run_to(node, _SAVE_FROM)
        self._pid = node.wait_for(lambda: self._entry(node)["pid"], f"{self.job.name} in the list")
        return process

    def send_workers_away(self, node: Node) -> None:
        """A move is refused while the saver checks the job, and such a check brings the workers home."""

        def are_away() -> bool:
            workers = [self._waiting_at(node, step) for step in (_SAVE_FROM, _SAVE_FROM + 1)]
            for pid in workers:
                ask(node, "migrate", pid=pid, to=2)
            return all(ask(node, "where", pid=pid)["node"] == 2 for pid in workers)

        if self.job.has_workers_away:
            node.wait_for(are_away, f"the workers of {self.job.name} to leave", _PATIENCE_S)

    def allow_before(self, node: Node, step: int) -> None:
        (pace := node.path_of(self._pace)).mkdir(exist_ok=True)
        pace.chmod(0o777)
        for earlier in range(step):
            (pace / str(earlier)).touch()

    def run_to(self, node: Node, step: int) -> None:
        self.allow_before(node, step)
        self._waiting_at(node, step)

    def note_shutdown(self, node: Node) -> None:
        if (entry := self._entry(node))["state"] != "saved":
            self.is_saved, self.after_reboot = False, "not saved"
            self.said += f"{entry['problem']}\n"

    def finish_after_reboot(self, node: Node) -> None:
        def has_ended() -> re.Match[str] | None:
            return re.search(rf"has ended with status (?!{_REFUSED})(\d+)", self._read(node, f"{_FILE}.out"))

        if not self.after_reboot:
            with contextlib.suppress(TimeoutError):  # the boot tries a refused restart again
                node.wait_for(has_ended, "its end", _PATIENCE_S)
            said = self._read(node, f"{_FILE}.out")
            status = int(ended[1]) if (ended := has_ended()) else _REFUSED if said.endswith(f"{_REFUSED}.\n") else None
            self.after_reboot = self._verdict(node, status, said)

    def save(self, node: Node) -> None:
        status, said = self._command(node, "migrate", str(self._pid), "checkpoint", _FILE)
        self.said += said
        if status != 0:
            self.is_saved, self.after_power_cut = False, "not saved"

    def finish_after_power_cut(self, node: Node) -> None:
        """As a user would: read the refusal, and then add --force."""
        if not self.after_power_cut:
            self.allow_before(node, STEPS + 1)
            status, refusal = self._command(node, "mosrun", "--restart", _FILE)
            assert status == _REFUSED, refusal
            status, said = self._command(node, "mosrun", "--restart", _FILE, "--force")
            self.after_power_cut = self._verdict(node, status, refusal + said)

    def _verdict(self, node: Node, status: int | None, said: str) -> str:
        differing = sorted({name for name, _ in self._digests(node).items() ^ self._expected.items()})
        if status == 0 and not differing:
            return RIGHT
        self.said += f"{said}{self._read(node, f'{_FILE}.errors')}These files differ: {differing}\n"
        if status != 0:
            return {None: "does not end", _REFUSED: "refused"}.get(status, f"fails with status {status}")
        named = "".join(re.findall(r"not set back: ([^)]*)", said)).split(", ")
        is_told = all(f"{self._directory}/{name}" in named for name in differing)
        return "wrong in a file that `mosrun` has warned of" if is_told else WRONG_IN_SILENCE

    def _start(self, node: Node, waits_at: int, *launcher: str) -> NodeProcess:
        node.run(["rm", "-rf", self._directory, self._pace])
        shutil.copytree(SOURCES, node.path_of(self._directory))
        node.run(["chown", "-R", f"{_USER}:", self._directory])
        node.run(["sh", "-c", self.job.build], user=_USER, directory=self._directory, timeout_s=_PATIENCE_S)
        self.allow_before(node, waits_at)
        argv = ["sh", "-c", f'exec "$@" >output 2>{_FILE}.errors', "-", *launcher, "sh", "-c", self.job.command]
        return node.popen(argv, user=_USER, directory=self._directory, environment={"PACE": self._pace}, stdin=NULL)

    def _waiting_at(self, node: Node, step: int) -> int:
        """Returns the PID of the process that waits before this step, once there is one."""
        reached = node.path_of(f"{self._pace}/{step}.reached")
        try:
            return int(node.wait_for(reached.read_text, f"step {step} of {self.job.name}", _PATIENCE_S))
        except TimeoutError as error:
            error.add_note(self._read(node, f"{_FILE}.errors"))
            raise

    def _command(self, node: Node, *argv: str) -> tuple[int | None, str]:
        try:
            done = node.run(list(argv), user=_USER, directory=self._directory, check=False, timeout_s=_PATIENCE_S)
        except TimeoutExpired:
            return None, ""
        return done.returncode, done.stderr

    def _entry(self, node: Node) -> dict:
        (entry,) = (one for one in ask(node, "checkpoint.list")["jobs"] if one["path"] == f"{self._directory}/{_FILE}")
        return entry

    def _read(self, node: Node, name: str) -> str:
        return node.path_of(f"{self._directory}/{name}").read_text(errors="replace")

    def _digests(self, node: Node) -> dict[str, bytes]:
        top = node.path_of(self._directory)
        files = {str(path.relative_to(top)): path for path in filter(Path.is_file, top.rglob("*"))}
        own = (name for name in files if name not in _OF_MOSRUN)
        return {name: hashlib.sha256(files[name].read_bytes()).digest() for name in own}


def try_jobs(jobs: Sequence[PacedJob], lab_name: str) -> list[JobTrial]:
    """The jobs run side by side on one machine, which boots three times.  Blocks."""
    trials, nodes = list(map(JobTrial, jobs)), 1 + any(job.has_workers_away for job in jobs)
    with empty_disk("ext4") as disk, ThreadPoolExecutor(len(jobs) + 1) as pool, contextlib.ExitStack() as held:

        def each(method: Callable[..., object], *arguments: object) -> list:
            return list(pool.map(lambda trial: method(trial, *arguments), trials))

        def start_and_save(node: Node, save: Callable[[], object]) -> None:
            for process in each(JobTrial.start_protected, node):
                held.callback(process.close)
            each(JobTrial.send_workers_away, node)
            saving = pool.submit(save)
            for step in range(_SAVE_FROM, _SAVE_UNTIL):
                if not wait([saving], _STEP_S).done:
                    for trial in trials:
                        trial.allow_before(node, step + 1)
            saving.result()

        machine = RebootingMachine(lab_name, disk, has_tools=any(job.tools for job in jobs))
        with machine.booted(nodes) as node:
            each(JobTrial.run_undisturbed, node)
            start_and_save(node, lambda: node.run(["omdiscd", "--save-jobs"], check=False, timeout_s=_PATIENCE_S))
            each(JobTrial.note_shutdown, node)
        with machine.booted(nodes) as node:
            each(JobTrial.allow_before, node, STEPS + 1)
            node.run(["omdiscd", "--restart-jobs"], timeout_s=_PATIENCE_S)
            each(JobTrial.finish_after_reboot, node)
            start_and_save(node, lambda: each(JobTrial.save, node))
            each(JobTrial.run_to, node, _WRITEBACK_AT)
            node.run(["sync", "--file-system", JOBS_DIRECTORY])
            each(JobTrial.run_to, node, _POWER_CUT_AT)
            machine.cut_power(node)
        with machine.booted() as node:
            each(JobTrial.finish_after_power_cut, node)
    return trials
