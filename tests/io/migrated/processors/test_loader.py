"""The loader's save area is found and enlarged in a real process."""

import os
import re
import subprocess
import sys

import pytest

from migrated.linux.cpuid import this_processor
from migrated.processors.loader import enlarge_save_area, save_area_bytes
from migrated.ptrace.protected_pages import write_protected

# Shrinks the area, as if it had started on a processor with fewer registers, and then binds a symbol.
PROGRAM = r"""
#define _GNU_SOURCE
#include <string.h>
#include <sys/auxv.h>
#include <sys/mman.h>
#include <unistd.h>
int main(void) {
    char byte, *at = memmem((char *)getauxval(AT_BASE), 0x28000, "\x48\x83\xe4\xc0\x48\x2b\x25", 7);
    volatile unsigned long *size = (unsigned long *)(at + 11 + *(int *)(at + 7));
    mprotect((void *)((unsigned long)size & -4096), 4096, PROT_READ | PROT_WRITE);
    write(1, "", 0), read(0, &byte, 0);
    *size = 640;
    write(1, "r", 1), read(0, &byte, 1);
    __asm__ volatile("vpcmpeqd %ymm3, %ymm3, %ymm3");
    _exit(getppid() > 0 ? 7 : 1);
}
"""


@pytest.mark.skipif("avx2" not in this_processor().features, reason="needs AVX2")
@pytest.mark.parametrize("is_repaired", [True, False])
@pytest.mark.needs("gcc")
def test_lazy_binding_overruns_the_stack_unless_the_area_is_enlarged(tmp_path, is_repaired):
    program = tmp_path / "overrun"
    subprocess.run(["gcc", "-w", "-O1", "-Wl,-z,lazy", "-xc", "-", "-o", program], input=PROGRAM.encode(), check=True)
    with subprocess.Popen([program], stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=tmp_path) as process:
        assert process.stdout.read(1) == b"r"
        assert not is_repaired or enlarge_save_area(process.pid, save_area_bytes(this_processor()))
        process.communicate(b"x")
    assert (process.returncode == 7) == is_repaired


def test_a_loader_with_unknown_code_is_reported():
    with subprocess.Popen([sys.executable, "-c", "print(); input()"], stdin=-1, stdout=-1) as process:
        process.stdout.readline()
        with open(f"/proc/{process.pid}/maps") as maps, open(f"/proc/{process.pid}/mem", "rb", buffering=0) as memory:
            start, end = (int(word, 16) for word in re.search(r"(\w+)-(\w+) r-xp .*/ld-linux", maps.read()).groups())
            code = os.pread(memory.fileno(), end - start, start)
            write_protected(process.pid, start, code.replace(b"\xc0\x48\x2b\x25", b"\xc0\x90\x90\x90"))
        assert not enlarge_save_area(process.pid, 4096)
        process.kill()
