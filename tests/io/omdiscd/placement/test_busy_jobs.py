"""Which busy processes teach the daemon a program that is worth placing."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from omdiscd.placement.busy_jobs import busy_job, executable_of, source_of

COMPUTES = "import os, time\n{}\nwhile time.process_time() < 0.3: sum(range(100_000))\nprint(flush=True); input()"


@pytest.mark.parametrize(("reads", "is_taught"), [(0, True), (10_000, False)])
def test_a_process_with_many_reads_teaches_nothing(reads: int, is_taught: bool) -> None:
    program = COMPUTES.format(f"fd = os.open('/dev/null', 0); [os.read(fd, 1) for _ in range({reads})]")
    with subprocess.Popen([sys.executable, "-Sc", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        job = busy_job(process.pid, 0.3)
        process.communicate(b"\n")
    assert (job is not None) == is_taught


def test_a_compilers_kind_of_run_depends_on_its_features_and_not_on_its_files(tmp_path: Path) -> None:
    def kind(*options: str) -> int:
        argv = [tmp_path / "gcc", "-c", "echo; read line", *options]
        with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            process.stdout.readline()
            return executable_of(process.pid).variant

    shutil.copy("/bin/dash", tmp_path / "gcc")
    assert kind("a.c", "-Ia", "-frandom-seed=a") == kind("b.c", "-DB", "-frandom-seed=b")
    assert len({kind(), kind("--coverage"), kind("-march=native"), kind("-march=x86-64"), kind("@options")}) == 5


def test_the_source_of_an_interpreter_is_its_script(tmp_path: Path) -> None:
    (tmp_path / "job.sh").write_text("echo; read line")
    with subprocess.Popen(["dash", "job.sh"], cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        assert source_of(process.pid) == str(tmp_path / "job.sh")
