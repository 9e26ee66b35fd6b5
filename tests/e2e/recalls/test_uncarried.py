"""A process stays at home, or comes home, with what would not hold on another node."""

from functools import partial

import pytest

from tests.e2e.conftest import PYTHON, ask, migrate, start
from tests.e2e.recalls.test_recall import where
from tests.support.fault_lab import failing
from tests.support.tiers import slow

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
    volatile char deep[200 << 10];
    deep[0] = 0;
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
"""Waits for a line before, in and after a handler that has interrupted the vdso, and uses much stack."""
ASKS = r"""
#define _GNU_SOURCE
#include <pthread.h>
#include <signal.h>
#include <sys/mman.h>
static void *asks(void *signals) { return sigwaitinfo(signals, 0), (void *)(long)mlockall(MCL_FUTURE); }
"""
ASKING_THREAD = """
    static sigset_t all, own;
    sigfillset(&all), sigaddset(&own, SIGUSR1);
    pthread_sigmask(SIG_SETMASK, &all, 0), pthread_create(&(pthread_t){0}, 0, asks, &own);
    pthread_sigmask(SIG_SETMASK, &own, 0);
"""
"""With these, SIGUSR1 makes another thread ask for a recall."""


@pytest.mark.parametrize("reason", REQUESTS)
def test_the_request_brings_it_home_and_keeps_it_there(home, reason):
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as job:
        migrate(home, job, 2)
        assert ask(job, REQUESTS[reason]) == "0"
        assert reason in home.run(["migrate", str(job.pid), "2"], check=False).stderr
        assert (where(home, job) != 2, ask(job, "1")) == (True, "1")


@pytest.mark.needs("gcc")
@pytest.mark.parametrize(("flags", "onward"), [slow("0", []), ("SA_NODEFER", [(2, 3)])], ids=["plain", "nodefer"])
def test_no_move_is_made_in_a_handler_that_has_interrupted_the_vdso(home, flags, onward):
    source = IN_VDSO.replace("SA_RESTART", f"SA_RESTART | {flags}")
    home.run(["gcc", "-xc", "-", "-o", "/tmp/in_vdso"], data=source.encode())
    for origin, target in (("home", 2), (2, "home"), *onward):
        with start(home, "/tmp/in_vdso", user="om") as job:
            migrate(home, job, origin)
            assert ask(job, "") == "waits"
            refused = home.run(["migrate", str(job.pid), str(target)], check=False)
            assert "a signal handler has interrupted code" in refused.stderr
            assert ask(job, "") == "later"
            migrate(home, job, target)


@pytest.mark.slow
@pytest.mark.needs("gcc")
def test_a_recall_waits_for_a_handler_that_has_interrupted_the_vdso(home):
    source = IN_VDSO.replace("int main(void) {", "int main(void) {" + ASKING_THREAD)
    home.run(["gcc", "-xc", "-", "-o", "/tmp/in_vdso"], data=f"{ASKS}{source}".encode())
    with start(home, "mosrun", "-l", "--no-recovery", "/tmp/in_vdso", user="om") as job:
        migrate(home, job, 2)
        assert ask(job, "") == "waits"
        home.run(["kill", "-USR1", str(job.pid)])
        explain = partial(home.run, ["mosctl", "explain", str(job.pid)])
        home.wait_for(lambda: "a signal handler has interrupted" in explain().stdout, "the recall's failure", 90)
        assert (where(home, job), ask(job, "")) == (2, "later")
        home.wait_for(lambda: where(home, job) != 2, "the recall", 90)


@pytest.mark.parametrize(
    ("reason", "taking", "ending"),
    [
        (
            "the blocked signal of one of its timers",
            "signal.pthread_sigmask(0, [14]), libc.timer_create(1, None, ctypes.byref(timer := ctypes.c_long())), "
            "libc.timer_settime(timer, 0, struct.pack('4q', 0, 10**6, 0, 10**6), None), signal.sigwait([14])",
            "libc.timer_delete(timer)",
        ),
        (
            "cannot give its terminal the name",
            "masters = [os.open('/dev/ptmx', os.O_RDWR) for _ in range(514)]; [*map(os.close, masters[:-1])]",
            "os.close(masters[-1])",
        ),
    ],
    ids=["timer", "terminal"],
)
def test_it_stays_while_it_has_what_a_move_would_change(home, reason, taking, ending):
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as job:
        ask(job, f"import signal; {taking}")
        assert reason in home.run(["migrate", str(job.pid), "2"], check=False).stderr
        ask(job, ending)
        migrate(home, job, 2)


def test_a_timer_comes_home_with_its_overruns_and_one_signal_in_its_turn(home):
    """The timer has a period of 100 s, and has first expired 250 s ago."""
    event = "struct.pack('qiii44x', 0, 40, {}, os.getpid())"
    arm = "libc.timer_settime({}, 1, struct.pack('4q', 100, 0, int(time.time()) - {}, 0), None)"
    send = "libc.sigqueue(os.getpid(), 40, {})"
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as job:
        ask(job, "import signal, time; timers = ctypes.c_long(), ctypes.c_long(); signal.pthread_sigmask(0, [40])")
        for index, notify in enumerate((4, 0)):  # for the thread, and for the process
            assert ask(job, f"libc.timer_create(0, {event.format(notify)}, ctypes.byref(timers[{index}]))") == "0"
        migrate(home, job, 2)
        ask(job, f"{send.format(1)}, {arm.format('timers[0]', 250)}, {arm.format('timers[1]', 750)}, time.sleep(0.1)")
        ask(job, send.format(2))
        assert "the blocked signal of one of its timers" in home.run(["migrate", str(job.pid), "3"], check=False).stderr
        with failing(home, f"home-last-step-{job.pid}"):
            assert home.run(["migrate", str(job.pid), "home"], check=False).returncode
        migrate(home, job, "home")
        taken = "[(info.si_code, info.si_status) for info in iter(lambda: signal.sigtimedwait([40], 0), None)]"
        assert ask(job, taken) == "[(-2, 0), (-1, 1), (-2, 0), (-1, 2)]"  # SI_TIMER, SI_QUEUE; the thread's is first
        assert ask(job, "[*map(libc.timer_getoverrun, timers)]") == "[2, 7]"


def test_a_child_inherits_a_terminal_that_was_taken_away(home):
    """Without TIOCSCTTY, which is a precaution: a session leader takes the first terminal that it opens."""
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as job:
        ask(job, "ends = os.openpty(); name = os.ttyname(ends[1]); up, down = os.pipe(), os.pipe(); 0")
        migrate(home, job, 2)
        member = "os.write(up[1], b'!'), os.read(down[0], 1), os._exit(libc.open(b'/dev/tty', 0) < 0)"
        leader = f"os.setsid(), os.open(name, os.O_RDWR), os.fork() or ({member}), os._exit(os.wait()[1] >> 8)"
        assert ask(job, f"os.fork() or ({leader}); os.read(up[0], 1)") == "b'!'"
        migrate(home, job, "home")
        assert ask(job, "os.write(down[1], b'!'); os.wait()[1]") == "0"
