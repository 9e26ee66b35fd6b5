/* Processes that are stopped by a signal when they are moved, and what their parents are notified of. */
#include "conformance.h"
#include <sys/prctl.h>

enum { NEWS = WUNTRACED | WCONTINUED, HOME_FOLLOWS_US = 500000 };
static volatile long *laps;
static volatile sig_atomic_t heard;
static void on_child(int number) { (void)number, heard++; }

static void *run_laps(void *unused) {
    for (;;) usleep(1000), ++*laps;
    return unused;
}

/* A child with two threads that count, in a group of its own: SIGTSTP does nothing in an orphaned one. */
static pid_t runner(void) {
    laps = mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    signal(SIGCHLD, on_child);
    pid_t child = fork();
    if (child == 0) {
        pthread_t thread;
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        setpgid(0, 0);
        pthread_create(&thread, NULL, run_laps, NULL);
        run_laps(NULL);
    }
    while (!*laps) usleep(1000);
    return child;
}

/* Wait until it has stopped or continued; the report is left there with WNOWAIT. */
static void tell(pid_t child, int number, int flags) {
    siginfo_t info;
    int before = heard;
    kill(child, number);
    CHECK(waitid(P_PID, child, &info, (number == SIGCONT ? WCONTINUED : WSTOPPED) | flags) == 0);
    while (heard == before) usleep(1000);
}

static void goes_on(void) {
    long before = *laps;
    double end = seconds(CLOCK_MONOTONIC) + 20;
    for (; *laps == before; usleep(1000)) CHECK(seconds(CLOCK_MONOTONIC) < end);
}

/* It stays stopped over all moves that are left, and its parent gets no notification. */
static void stays(pid_t child, int is_told) {
    long before = *laps;
    int news = heard;
    while (step("")) {
        usleep(50000);
        CHECK(*laps == before && heard == news);
        CHECK(!is_told || waitpid(child, NULL, NEWS | WNOHANG) == 0);
    }
}

ROW(child, "", "a stopped child stays so, its parent does not hear of it again, and lets it go on") {
    pid_t child = runner();
    tell(child, SIGSTOP, 0);
    stays(child, 1);
    tell(child, SIGCONT, 0);
    goes_on();
}

ROW(unasked, "", "a stop for which the parent has not waited yet is reported once, with its signal") {
    pid_t child = runner();
    int status;
    step("");
    tell(child, SIGTSTP, WNOWAIT);
    stays(child, 0);
    CHECK(waitpid(child, &status, NEWS | WNOHANG) == child && WIFSTOPPED(status) && WSTOPSIG(status) == SIGTSTP);
    CHECK(waitpid(child, NULL, NEWS | WNOHANG) == 0);
}

ROW(born_away, "", "a child that is forked and stopped away") {
    step("");
    pid_t child = runner();
    tell(child, SIGSTOP, 0);
    stays(child, 1);
    tell(child, SIGCONT, 0);
    goes_on();
}

ROW(by_turns, "", "a child that is stopped at one place and goes on at the next, just before the move") {
    pid_t child = runner();
    tell(child, SIGSTOP, 0);
    for (int turn = 1; step(""); turn++) {
        usleep(HOME_FOLLOWS_US);
        CHECK(heard == turn && waitpid(child, NULL, NEWS | WNOHANG) == 0);
        if (turn % 2 == 0) goes_on();
        tell(child, turn % 2 ? SIGCONT : SIGSTOP, 0);
    }
}

ROW(from_home, "", "a stopped child goes on by a SIGCONT from home") {
    pid_t child = runner();
    char command[128];
    snprintf(command, sizeof command, "until grep -q 'State:.[Tt]' /proc/%d/status; do sleep 0.02; done; kill -CONT %d",
             child, child);
    tell(child, SIGSTOP, 0);
    while (step(command)) {
        goes_on();
        CHECK(waitpid(child, NULL, WCONTINUED) == child);
        tell(child, SIGSTOP, 0);
    }
}

ROW(killed, "", "a child that is killed while it is stopped, and waited for after the next move") {
    pid_t child = runner();
    siginfo_t info;
    tell(child, SIGSTOP, 0);
    step("");
    kill(child, SIGKILL);
    CHECK(waitid(P_PID, child, &info, WEXITED | WNOWAIT) == 0);
    while (step("")) continue;
    CHECK(waitid(P_PID, child, &info, WEXITED) == 0 && info.si_code == CLD_KILLED);
}

ROW(pending_continue, "", "a SIGCONT that is blocked stays pending, and comes once") {
    sigset_t set;
    struct timespec moment = {0, 100000000};
    sigemptyset(&set);
    sigaddset(&set, SIGCONT);
    sigprocmask(SIG_BLOCK, &set, NULL);
    for (raise(SIGCONT); step(""); kill(getpid(), SIGCONT))
        CHECK(sigtimedwait(&set, NULL, &moment) == SIGCONT && sigtimedwait(&set, NULL, &moment) < 0);
}

ROW(itself, "", "a process is moved while it is stopped: its parent hears nothing, and lets it go on") {
    int status;
    signal(SIGCHLD, on_child);
    pid_t child = fork();
    if (child == 0) raise(SIGSTOP), _exit(7);
    CHECK(waitpid(child, NULL, WUNTRACED) == child);
    say("ready %d", child);
    while (step("")) {
        usleep(HOME_FOLLOWS_US);
        CHECK(heard == 1 && waitpid(child, NULL, NEWS | WNOHANG) == 0);
    }
    kill(child, SIGCONT);
    CHECK(waitpid(child, &status, 0) == child && WIFEXITED(status) && WEXITSTATUS(status) == 7);
}

ROW(killed_by_child, "ends=-9", "a process that its child stops and then kills ends") {
    while (step("")) continue;
    say("pass");
    if (fork() == 0) kill(getppid(), SIGSTOP), usleep(HOME_FOLLOWS_US), kill(getppid(), SIGKILL), _exit(0);
    pause();
}
