/* Parents and process groups in a tree, when they change while away or a group's leader has exited. */
#include "conformance.h"
#include <sys/prctl.h>

static pid_t idler(void) {
    pid_t child = fork();
    if (child == 0) alarm(3600), pause();
    return child;
}

static void end(pid_t child) { CHECK(kill(child, SIGKILL) == 0 && waitpid(child, NULL, 0) == child); }

ROW(back_to_group, "", "a child that has left its group before the move joins it again away") {
    pid_t child = idler();
    CHECK(setpgid(child, child) == 0);
    step("");
    CHECK(setpgid(child, getpgrp()) == 0);
    while (step("")) CHECK(getpgid(child) == getpgrp());
    end(child);
}

ROW(founder_ends, "", "a child joins a group away, whose founder ends there") {
    pid_t founder = idler(), member = idler();
    step("");
    CHECK(setpgid(founder, founder) == 0 && setpgid(member, founder) == 0);
    end(founder);
    while (step("")) CHECK(getpgid(member) == founder);
    end(member);
}

ROW(founders_gone, "", "children in groups whose founders have ended before the move, as in a shell's pipelines") {
    pid_t gone = idler(), unasked = idler(), first = idler(), second = idler();
    siginfo_t info;
    CHECK(setpgid(gone, gone) == 0 && setpgid(first, gone) == 0);
    CHECK(setpgid(unasked, unasked) == 0 && setpgid(second, unasked) == 0);
    end(gone);
    CHECK(kill(unasked, SIGKILL) == 0 && waitid(P_PID, unasked, &info, WEXITED | WNOWAIT) == 0);
    while (step("")) CHECK(getpgid(first) == gone && getpgid(second) == unasked && waitpid(gone, NULL, WNOHANG) < 0);
    CHECK(kill(-gone, SIGTERM) == 0 && waitpid(-gone, NULL, 0) == first);
    end(second);
}

ROW(ended_in_group, "", "a child that founds a group away and ends is waited for by that group later") {
    pid_t child = idler();
    siginfo_t info;
    step("");
    CHECK(setpgid(child, child) == 0 && kill(child, SIGKILL) == 0);
    CHECK(waitid(P_PID, child, &info, WEXITED | WNOWAIT) == 0);
    while (step("")) continue;
    CHECK(waitpid(-child, NULL, WNOHANG) == child);
}

ROW(adopts, "", "it becomes a subreaper away, and keeps the grandchild that it adopts there") {
    int ends[2];
    pid_t grandchild;
    CHECK(pipe(ends) == 0);
    pid_t child = fork();
    if (child == 0) {
        grandchild = idler();
        CHECK(write(ends[1], &grandchild, sizeof grandchild) > 0);
        pause();
    }
    CHECK(read(ends[0], &grandchild, sizeof grandchild) > 0);
    step("");
    prctl(PR_SET_CHILD_SUBREAPER, 1);
    end(child);
    while (step("")) CHECK(waitpid(grandchild, NULL, WNOHANG) == 0);
    end(grandchild);
}

ROW(exit_signal, "", "a child was cloned with an exit signal other than SIGCHLD") {
    pid_t child = syscall(SYS_clone, SIGURG, 0, 0, 0, 0);
    if (child == 0) alarm(3600), pause();
    while (step("")) CHECK(waitpid(child, NULL, WNOHANG) < 0);
    CHECK(kill(child, SIGKILL) == 0 && waitpid(child, NULL, __WCLONE) == child);
}

static volatile sig_atomic_t deaths;
static void on_death(int number) { (void)number, deaths++; }

/* A grandchild that counts the signals for its parent's death; it writes its PID, then the count, to `ends`. */
static pid_t with_mourner(int ends[2], pid_t *mourner) {
    CHECK(pipe(ends) == 0);
    pid_t child = fork();
    if (child == 0 && fork() == 0) {
        int told = getpid();
        signal(SIGRTMIN, on_death);
        prctl(PR_SET_PDEATHSIG, SIGRTMIN);
        CHECK(write(ends[1], &told, sizeof told) > 0);
        alarm(3600), pause();
        while (usleep(1000000)) continue;
        told = deaths;
        _exit(write(ends[1], &told, sizeof told) < 0);
    }
    if (child == 0) alarm(3600), pause();
    CHECK(read(ends[0], mourner, sizeof *mourner) > 0);
    return child;
}

static void mourned_once(int is_alone) {
    int ends[2], count;
    pid_t mourner, child = with_mourner(ends, &mourner);
    if (is_alone) say("ready %d", mourner);
    while (step("")) continue;
    end(child);
    CHECK(read(ends[0], &count, sizeof count) > 0 && count == 1);
}
ROW(death_signal, "", "the signal for the death of its parent at home comes once") { mourned_once(1); }
ROW(death_signal_within, "", "the same for a parent that has moved with it") { mourned_once(0); }
