"""A process stays at home, or comes home, with what would not hold on another node."""

import pytest

from tests.e2e.conftest import PYTHON, ask, migrate, start
from tests.e2e.recalls.test_recall import where

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
REQUESTS = {
    "locks all its future memory": "libc.mlockall(2)",
    "is not dumpable": "libc.prctl(4, 0, 0, 0, 0)",
    "has a timer on its CPU time": "libc.timer_create(3, None, ctypes.byref(ctypes.c_long()))",
    "has asked for signals about the directory /usr": "libc.fcntl(os.open('/usr', 0), 1026, 4)",  # F_NOTIFY
}
IN_VDSO = r"""
#define _GNU_SOURCE
#include <signal.h>
#include <sys/auxv.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>
static volatile int has_waited;
static void answer(const char *line, char byte) {
    for (write(1, line, 6); byte != '\n' && read(0, &byte, 1) == 1;) continue;
}
static void handler(int signo, siginfo_t *info, void *context) {
    if (!has_waited && ((ucontext_t *)context)->uc_mcontext.gregs[REG_RIP] - getauxval(AT_SYSINFO_EHDR) < 8192)
        setitimer(ITIMER_REAL, &(struct itimerval){0}, 0), answer("waits\n", 0), has_waited = 1;
}
int main(void) {
    sigaction(SIGALRM, &(struct sigaction){.sa_sigaction = handler, .sa_flags = SA_SIGINFO | SA_RESTART}, 0);
    answer("ready\n", 0);
    setitimer(ITIMER_REAL, &(struct itimerval){{0, 1000}, {0, 1000}}, 0);
    for (struct timespec now; !has_waited;) clock_gettime(CLOCK_MONOTONIC, &now);
    answer("later\n", 0);
}
"""
"""Waits for a line before, in and after a handler that has interrupted the vdso."""


@pytest.mark.parametrize("reason", REQUESTS)
def test_the_request_brings_it_home_and_keeps_it_there(home, reason):
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as job:
        migrate(home, job, 2)
        assert ask(job, REQUESTS[reason]) == "0"
        assert reason in home.run(["migrate", str(job.pid), "2"], check=False).stderr
        assert (where(home, job) != 2, ask(job, "1")) == (True, "1")


@pytest.mark.needs("gcc")
def test_no_move_is_made_in_a_handler_that_has_interrupted_the_vdso(home):
    home.run(["gcc", "-xc", "-", "-o", "/tmp/in_vdso"], data=IN_VDSO.encode())
    for origin, target in (("home", 2), (2, "home")):
        with start(home, "/tmp/in_vdso", user="om") as job:
            migrate(home, job, origin)
            assert ask(job, "") == "waits"
            refused = home.run(["migrate", str(job.pid), str(target)], check=False)
            assert "a signal handler has interrupted code" in refused.stderr
            assert ask(job, "") == "later"
            migrate(home, job, target)
