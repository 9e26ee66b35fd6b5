"""One batch on its home node: a user's shell that starts the workers, and starts each again if it is killed."""

import dataclasses
import shlex
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from omlab.node_root import ORDINARY_UID, ORDINARY_USER
from omlab.process import PIPE, NodeProcess
from tests.soak.combinations.batches.directory import names_in, read_files, write_files
from tests.soak.combinations.batches.kinds import ITEMS, KINDS, WORKERS, Entry, owner_of
from tests.soak.combinations.batches.oracle import NOT_STARTED, Exit, Look, Seen, differences
from tests.soak.combinations.plans import BatchPlan, Step
from tests.soak.combinations.stage import PATIENCE_S, Stage
from tests.soak.combinations.work import Work
from tests.support.fault_lab import PYTHON
from tests.support.placed_lab import send_signal
from tests.support.wide_python import AS_IF_WIDE

WORKER, POOL = Path(__file__).with_name("worker.pl"), Path(__file__).with_name("pool.py")
_KILLED = 128 + signal.SIGKILL, 128 + signal.SIGTERM
_RUNS_MAX = 9
"""So that rows have one length, and a reader cannot get parts of two."""


@dataclasses.dataclass
class WorkerRun:
    worker: str
    way: str
    pid: int = 0
    """0 until the shell has told it."""
    signals: set[int] = dataclasses.field(default_factory=set)
    """Those that may end it."""
    exit: Exit | None = None


class RunningBatch(Work):
    """Works in `top`/files."""

    def __init__(self, stage: Stage, top: str, plan: BatchPlan) -> None:
        super().__init__(stage, top)
        self.plan, self.kind = plan, KINDS[plan.kind]
        self.runs: list[WorkerRun] = []
        self._home, self._directory = stage.home, f"{top}/files"
        self._crashed: list[WorkerRun] = []
        self._looks: list[Look] = []
        self._messages: list[str] = []
        self._tail: NodeProcess | None = None
        self._lock = threading.RLock()
        """Keeps a look from overlapping a rerun, and the batch from seeming done between an exit and its rerun."""
        for program in (WORKER, POOL):
            (self.top / program.name).write_bytes(program.read_bytes())
        write_files(self.top / "files", self.kind.first_files, ORDINARY_UID)
        self._shell = stage.home.popen(["bash"], user=ORDINARY_USER, directory=self._directory, stdin=PIPE, stdout=PIPE)
        self._type("umask 022; set -o pipefail; exec 4>&1 > /dev/null")
        if "&3" in self.kind.redirection:
            self._type(f"exec 3> {self.kind.shared}")
        self._thread = ThreadPoolExecutor(1)
        self._listening = self._thread.submit(self._listen)
        self._start_all("placed", "moved", "home")

    def _start_all(self, *ways: str) -> None:
        """Start the workers that the plan starts in one of these ways."""
        for worker, way in zip(WORKERS, self.plan.ways, strict=False):
            if way in ways:
                self._start(worker, way, 0 if way == "late" else self.plan.pause_s)

    def _start(self, worker: str, way: str, pause_s: float) -> None:
        with self._lock:
            is_pool = self.kind.name == "pool"
            self.runs.append(WorkerRun(worker, "moved" if is_pool and way == "placed" else way))
            index, number = len(self.runs) - 1, sum(run.worker == worker for run in self.runs)
            program = f"perl ../{WORKER.name} {self.kind.name} {worker} {number} {ITEMS} {pause_s and f'{pause_s:.2f}'}"
            prefix = f"mosrun -F -{self.stage.host.number}" if way == "placed" else ""
            job = f"(echo pid {index} $BASHPID >&4; exec {prefix} {program} 2>&4 3>&- 4>&-)"
            if is_pool:
                program = f"{PYTHON} ../{POOL.name} {index} {worker} {number} {ITEMS} {pause_s}"
                job = f"(exec {shlex.join(AS_IF_WIDE)} {program} 2>&4 3>&- 4>&-)"
            self._type(f"{{ {job} {self.kind.redirection.format(worker)}; echo exit {index} $? >&4; }} < /dev/null &")

    def _type(self, command: str) -> None:
        assert self._shell.stdin is not None
        self._shell.stdin.write(f"{command}\n".encode())

    def _listen(self) -> None:
        assert self._shell.stdout is not None
        for line in self._shell.stdout:
            match line.split():
                case b"pid", index, pid:
                    self.runs[int(index)].pid = int(pid)
                case b"exit", index, status:
                    self._note_exit(self.runs[int(index)], int(status))
                case _:
                    self._messages.append(line.decode(errors="replace").rstrip())

    def _note_exit(self, run: WorkerRun, status: int) -> None:
        with self._lock:
            files = read_files(
                self.top / "files", lambda path: path == self.kind.shared or owner_of(path) == run.worker
            )
            run.exit = Exit(status, files, frozenset(run.signals))
            self.stage.note(f"batch {self.top.name}: {run}")
            if status in (*_KILLED, NOT_STARTED) and sum(one.worker == run.worker for one in self.runs) < _RUNS_MAX:
                is_placed = self.plan.rerun == "placed" and status in _KILLED and self.stage.is_host_up.is_set()
                self._start(run.worker, *(("placed", self.plan.pause_s) if is_placed else ("home", 0)))

    @property
    def living(self) -> list[WorkerRun]:
        if self._listening.done():
            self._listening.result()
        with self._lock:
            return [run for run in self.runs if run.exit is None]

    def workers(self) -> dict[int, str]:
        return {run.pid: run.way for run in self.living if run.pid}

    def has_started(self) -> bool:
        """Whether each worker runs its program: on the host if it is to be placed, unless mosrun has said otherwise."""
        return all(map(self._has_started, self.living))

    def _has_started(self, run: WorkerRun) -> bool:
        try:
            is_loaded = self._home.path_of(f"/proc/{run.pid}/comm").read_text() not in ("bash\n", "mosrun\n")
        except (FileNotFoundError, ProcessLookupError):  # the shell has yet to tell its PID, or its exit
            return False
        return is_loaded and (run.way != "placed" or bool(self._messages) or self.stage.is_away(run.pid))

    def move_away(self) -> None:
        for run in self.living:
            if run.way == "moved":
                self.counts |= self.stage.migrate(run.pid, self.stage.host.number)

    def has_output(self) -> bool:
        """Opens no file."""
        paths = {name: self.top / "files" / name for name in names_in(self.top / "files")}
        sizes = {name: path.stat().st_size for name, path in paths.items() if path.is_file()}
        return any(size > len(self.kind.before.get(name, Entry()).data or b"") for name, size in sizes.items())

    def take(self, step: Step) -> None:
        match step.action:
            case "KILL" | "TERM":
                self._signal(step)
            case "join":
                self._start_all("late")
                self.stage.until(lambda: all(run.way != "late" for run in self.living), "a late worker")
            case _:
                self._look(step.action)

    def _signal(self, step: Step) -> None:
        runs = [run for run in self.living if run.worker == step.worker and run.pid]
        how = " in vain" if not runs else "" if self.stage.is_away(runs[0].pid) else " at home"
        self.stage.tally.events[step.action + how] += 1
        for run in runs:
            self.stage.signalled.add(run.pid)
            run.signals.add(number := signal.Signals[f"SIG{step.action}"])
            send_signal(self._home, run.pid, number)
            if step.action == "KILL":  # SIGTERM may have to wait for the host
                self._home.wait_for(lambda run=run: run.exit, f"the exit of {run.pid} after SIGKILL", PATIENCE_S)

    def _look(self, command: str) -> None:
        """Run "wc" or "cp" on the watched file, or start to follow it with "tail"."""
        path, options = self.kind.watched, {"user": ORDINARY_USER, "directory": self._directory}
        if command == "tail":
            argv = ["tail", "-n", "+1", "-f", path]
            self._tail = self._tail or self._home.popen(argv, stdout=PIPE, stderr=PIPE, **options)
            return
        script = f"wc -l {path}" if command == "wc" else f"cp -f {path} ../copy && cat ../copy"
        with self._lock:
            done = self._home.run(["sh", "-c", f"LC_ALL=C; export LC_ALL; {script}"], check=False, **options)
            if "replaced while being copied" in done.stderr:
                return
            is_missing = "No such file" in done.stderr
            self._messages += [] if is_missing else done.stderr.splitlines()
            self._looks.append(Look(command, None if is_missing else done.stdout.encode()))

    def note_crash(self) -> None:
        self._crashed += [run for run in self.living if run.way in ("placed", "moved")]
        for run in self._crashed:
            run.signals.add(signal.SIGKILL)

    def crashed(self) -> set[int]:
        return {run.pid for run in self._crashed}

    def was_killed(self, pid: int) -> bool:
        return any(run.pid == pid and run.exit and run.exit.status for run in self.runs)

    def is_over(self) -> bool:
        return not self.living

    def differences(self) -> list[str]:
        if self._tail is not None:
            self._tail.kill()
            output, errors = self._tail.communicate()
            self._looks.append(Look("tail", output))
            self._messages += errors.decode(errors="replace").splitlines()
        workers = {run.worker for run in self.runs}
        exits = {worker: [run.exit for run in self.runs if run.worker == worker and run.exit] for worker in workers}
        return differences(self.kind, Seen(exits, read_files(self.top / "files"), self._looks, self._messages))

    def close(self) -> None:
        self._home.run(["pkill", "-KILL", "--session", str(self._shell.pid)], check=False)
        self._thread.shutdown()
        for process in filter(None, (self._shell, self._tail)):
            process.__exit__()
