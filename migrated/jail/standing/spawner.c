/* The spawner: PID 1 of a standing jail.  It starts each job in PID and mount namespaces of its own.
 *
 *     spawner -> init (PID 1) -> session leader (SID) -> parent (PPID) -> job (PID)
 *
 * One process plays several of these parts if their ids are equal.  Init, leader and parent share one descriptor table.
 * For each job the spawner gets a control socket, whose first packet is the request.  The parent serves that socket,
 * and init does once the parent has left.  When the socket is closed, init exits and the kernel kills the rest.
 *
 * Freestanding, because the jail's files are home's.  packets.py builds and validates every packet, so nothing is
 * checked again here.  The compiled program is in spawner_program.py.
 */
#include <asm/ioctls.h>
#include <asm/stat.h>
#include <asm/unistd.h>
#include <linux/capability.h>
#include <linux/errno.h>
#include <linux/fcntl.h>
#include <linux/filter.h>
#include <linux/mount.h>
#include <linux/openat2.h>
#include <linux/poll.h>
#include <linux/prctl.h>
#include <linux/resource.h>
#include <linux/sched.h>
#include <linux/seccomp.h>
#include <linux/signal.h>
#include <linux/signalfd.h>
#include <linux/uio.h>
#include <linux/wait.h>

#define PASS_MARK 0x6F4D6F73696E6A63 /* as in core/syscall_rules.py */
enum { SOL_SOCKET = 1, SCM_RIGHTS = 1, MSG_NOSIGNAL = 0x4000, MSG_CMSG_CLOEXEC = 0x40000000 };
enum { SIGSET_BYTES = 8, SIGNALS = 64, WAIT_KILLABLE = 32 };

/* The packets, as in packets.py.  A `place` is an offset in the request, and a `slot` an index of its descriptors. */
enum { REQUEST_BYTES = 1 << 21, WORDS = 1 << 17, DESCRIPTORS = 64, SLOTS = 80, RLIMITS = 16, NONE = -1 };
enum { BORN, READY, NEVER_RAN, CHANGED, OFFSETS, TOLD, REFUSED, LAST_ID };
enum { SIGNAL, SIGNAL_GROUP, QUEUE, FOREGROUND, LEAVE, MARK, TELL_OFFSETS, TELL_LAST_ID, SET_LAST_ID };
typedef long place, slot;
struct span { place start; long count; };
struct version { place path; long size, mtime_s, mtime_ns; };
struct descriptor { long number; slot given; long copy_of; place path; long flags, position, inode; };
struct cover { place file, target; };
struct request {
    long pid, ppid, pgid, sid, parent, uid, gid, umask, nice, personality, no_new_privileges, is_foreground, spare_fd;
    unsigned long blocked, ignored, inheritable, ambient;
    slot go, cgroup, devpts, users, first_tasks_file, tasks_files_end;
    place directory, path, terminal;
    struct span last_pid, groups, filter, arguments, environment, descriptors, covers;
    struct version program, script;
    struct rlimit rlimits[RLIMITS];
};
struct command { long op, pid, value, turn, sender_uid; char siginfo[128]; };
struct event { long kind, value, turn, user_us, system_us; };

struct msghdr { void *name; long name_bytes; struct iovec *parts; long count; void *rights; long rights_bytes, flags; };
struct rights { long bytes; int level, type, fds[SLOTS]; };

static struct {
    int control, signals, terminal, counter, opened[DESCRIPTORS];
    long turn;
    struct rights received;
    union { struct request request; char bytes[REQUEST_BYTES]; };
    char *words[WORDS];
} state;
#define job state.request
#define AT(place) ((void *)(state.bytes + (place)))
#define FD(slot) state.received.fds[slot]
#define EACH(type, one, span) for (type *one = AT((span).start); one < (type *)AT((span).start) + (span).count; one++)

/* Every call carries the mark that lets it pass the job's seccomp filter.  execve clears the registers. */
static long system_call(long number, long a, long b, long c, long d, long e) {
    register long r10 __asm__("r10") = d, r8 __asm__("r8") = e, r9 __asm__("r9") = PASS_MARK;
    __asm__ volatile("syscall" : "+a"(number) : "D"(a), "S"(b), "d"(c), "r"(r10), "r"(r8), "r"(r9) : "rcx", "r11", "memory");
    return number;
}
#define PADDED(number, a, b, c, d, e, ...) system_call(number, (long)(a), (long)(b), (long)(c), (long)(d), (long)(e))
#define CALL(name, ...) PADDED(__NR_##name, ##__VA_ARGS__, 0, 0, 0, 0, 0)

static __attribute__((noreturn)) void quit(int status) {
    for (;;) CALL(exit_group, status);
}

static long length_of(const char *text) {
    long length = 0;
    while (text[length]) length++;
    return length;
}

static void report(struct event event, const void *tail, long tail_bytes, int fd) {
    struct iovec parts[] = {{&event, sizeof event}, {(void *)tail, tail_bytes}};
    struct { long bytes; int level, type, fd; } rights = {20, SOL_SOCKET, SCM_RIGHTS, fd};
    struct msghdr message = {.parts = parts, .count = 2, .rights = &rights, .rights_bytes = fd < 0 ? 0 : sizeof rights};
    CALL(sendmsg, state.control, &message, MSG_NOSIGNAL);
}

static void report_failure(const char *step, long result) {
    report((struct event){.kind = NEVER_RAN, .value = -result}, step, length_of(step), NONE);
}

/* Returns the result of a step, unless it is an error.  Then the program never runs.
 * An ancestor must not call this once it has forked the job, or the program could run both here and at home. */
static long must(const char *step, long result) {
    if (result >= 0) return result;
    report_failure(step, result);
    quit(127);
}

static long receive(int socket, void *buffer, long bytes) {
    struct iovec part = {buffer, bytes};
    struct msghdr message = {.parts = &part, .count = 1, .rights = &state.received, .rights_bytes = sizeof state.received};
    long length = CALL(recvmsg, socket, &message, MSG_CMSG_CLOEXEC);
    return length > 0 && message.flags & ~MSG_CMSG_CLOEXEC ? -EMSGSIZE : length;
}

static long fork_as(int pid, long flags, int cgroup) {
    struct clone_args arguments = {.flags = flags, .exit_signal = SIGCHLD, .cgroup = cgroup};
    if (pid) arguments.set_tid = (long)&pid, arguments.set_tid_size = 1;
    return CALL(clone3, &arguments, sizeof arguments);
}

static void set_ignored(int signo, int is_ignored) {
    struct sigaction action = {.sa_handler = is_ignored ? SIG_IGN : SIG_DFL};
    CALL(rt_sigaction, signo, &action, 0, SIGSET_BYTES);
}

static void lead_session(void) {
    must("setsid", CALL(setsid, 0));
    if (job.terminal) must("take the terminal", CALL(ioctl, state.terminal, TIOCSCTTY, 0));
}

/* The job, up to its execve. */

static void arrange_descriptors(void) {
    int *opened = state.opened;
    state.control = must("dup", CALL(fcntl, state.control, F_DUPFD_CLOEXEC, job.spare_fd));
    FD(job.go) = must("dup", CALL(fcntl, FD(job.go), F_DUPFD_CLOEXEC, job.spare_fd));
    EACH(struct descriptor, one, job.descriptors) {
        if (one->copy_of == NONE && *opened < job.spare_fd)
            *opened = must("dup", CALL(fcntl, *opened, F_DUPFD_CLOEXEC, job.spare_fd));
        opened++;
    }
    opened = state.opened;
    EACH(struct descriptor, one, job.descriptors) {
        must("dup", CALL(dup2, one->copy_of == NONE ? *opened : one->copy_of, one->number));
        opened++;
    }
}

/* After a change of user that has kept the permitted set.  Only root keeps more than the ambient set. */
static void set_capabilities(void) {
    struct __user_cap_header_struct header = {.version = _LINUX_CAPABILITY_VERSION_3};
    struct __user_cap_data_struct halves[2];
    must("read the capabilities", CALL(capget, &header, halves));
    for (int half = 0; half < 2; half++) {
        halves[half].inheritable = job.inheritable >> 32 * half;
        if (job.uid) halves[half].permitted = halves[half].effective = job.ambient >> 32 * half;
    }
    must("set the capabilities", CALL(capset, &header, halves));
    for (int number = 0; number < 64; number++)
        if (job.ambient >> number & 1) must("set the capabilities", CALL(prctl, PR_CAP_AMBIENT, PR_CAP_AMBIENT_RAISE, number));
}

/* The bounding set starts full there, and is made the same as before. */
static void enter_user_namespace(void) {
    unsigned long dropped = 0;
    for (int number = 0; number < 64; number++) dropped |= (unsigned long)!CALL(prctl, PR_CAPBSET_READ, number) << number;
    must("enter the user namespace", CALL(setns, FD(job.users), CLONE_NEWUSER));
    for (int number = 0; number < 64; number++)
        if (dropped >> number & 1) must("set the capabilities", CALL(prctl, PR_CAPBSET_DROP, number));
}

static void become_user(void) {
    for (int resource = 0; resource < RLIMITS; resource++)
        must("set a resource limit", CALL(setrlimit, resource, &job.rlimits[resource]));
    must("set the groups", CALL(setgroups, job.groups.count, AT(job.groups.start)));
    must("set the group", CALL(setresgid, job.gid, job.gid, job.gid));
    must("keep the capabilities", CALL(prctl, PR_SET_KEEPCAPS, 1)); /* until the execve */
    must("set the user", CALL(setresuid, job.uid, job.uid, job.uid));
    set_capabilities();
    if (job.no_new_privileges) must("set no_new_privs", CALL(prctl, PR_SET_NO_NEW_PRIVS, 1));
    CALL(umask, job.umask);
}

/* Returns the inode number of a file that home has loaded, unless it has changed since. */
static unsigned long check_version(const struct version *wanted) {
    struct stat found;
    must("find the program", CALL(stat, AT(wanted->path), &found));
    if (found.st_size != wanted->size || (long)found.st_mtime != wanted->mtime_s || (long)found.st_mtime_nsec != wanted->mtime_ns)
        must("compare the program with home's", -ESTALE);
    return found.st_ino;
}

static void check_program(void) {
    struct stat named;
    unsigned long inode = check_version(&job.program);
    if (job.script.path) inode = check_version(&job.script);
    must("find the program", CALL(stat, AT(job.path), &named));
    if (named.st_ino != inode) must("compare the program with home's", -ESTALE);
}

/* Fills `words` with pointers to the strings of `span` and a null pointer.  Returns the entry after that. */
static char **split(struct span span, char **words) {
    for (char *next = AT(span.start); span.count--; next += length_of(next) + 1) *words++ = next;
    return words + 1;
}

static __attribute__((noreturn)) void be_job(void) {
    for (slot file = job.first_tasks_file; file < job.tasks_files_end; file++)
        must("join a cgroup", CALL(write, FD(file), "0", 1));
    if (job.sid == job.pid) lead_session();
    else if (job.pgid && job.pgid != job.sid) must("join the process group", CALL(setpgid, 0, job.pgid));
    if (job.is_foreground) must("enter the foreground", CALL(ioctl, state.terminal, TIOCSPGRP, &job.pgid));
    while (CALL(getppid, 0) != job.ppid) CALL(sched_yield, 0); /* an orphan's parent is about to leave */
    must("set the nice value", CALL(setpriority, PRIO_PROCESS, 0, job.nice));
    if (job.users != NONE) enter_user_namespace();
    arrange_descriptors();
    for (int signo = 1; signo <= SIGNALS; signo++) set_ignored(signo, job.ignored >> (signo - 1) & 1);
    must("set the personality", CALL(personality, job.personality));

    /* Only root may install a filter without no_new_privs. */
    struct sock_fprog filter = {job.filter.count, AT(job.filter.start)};
    long flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_SPEC_ALLOW | WAIT_KILLABLE;
    int listener = must("install the seccomp filter", CALL(seccomp, SECCOMP_SET_MODE_FILTER, flags, &filter));
    become_user();
    must("enter the working directory", CALL(chdir, AT(job.directory)));
    check_program();
    char **environment = split(job.arguments, state.words), go;
    split(job.environment, environment);

    report((struct event){.kind = READY}, 0, 0, listener);
    if (CALL(read, FD(job.go), &go, 1) != 1) quit(127);
    CALL(rt_sigprocmask, SIG_SETMASK, &job.blocked, 0, SIGSET_BYTES);
    must("execve", CALL(execve, AT(job.path), state.words, environment));
    quit(127);
}

/* The parent and init, while the job runs. */

static void report_with_offsets(struct event event) {
    long offsets[DESCRIPTORS], count = 0;
    int *opened = state.opened;
    EACH(struct descriptor, one, job.descriptors) {
        if (one->inode) offsets[count++] = CALL(lseek, *opened, 0, 1 /* SEEK_CUR */);
        opened++;
    }
    event.turn = state.turn;
    report(event, offsets, count * sizeof *offsets, NONE);
}

static long microseconds(struct __kernel_old_timeval time) { return time.tv_sec * 1000000 + time.tv_usec; }

/* Reports what has happened to the job.  Returns whether its parent was among the children that have ended. */
static int reap(void) {
    struct rusage used;
    int status, has_parent_left = 0;
    for (long pid; (pid = CALL(wait4, -1, &status, WNOHANG | WUNTRACED | WCONTINUED, &used)) > 0;) {
        has_parent_left |= pid == job.parent && (status & 0x7f) != 0x7f;
        if (pid == job.pid)
            report_with_offsets((struct event){CHANGED, status, 0, microseconds(used.ru_utime), microseconds(used.ru_stime)});
    }
    return has_parent_left;
}

static long queue_signal(const struct command *command) {
    long result = CALL(rt_sigqueueinfo, command->pid, command->value, command->siginfo);
    if (result != -EPERM) return result;
    /* A siginfo from the kernel or from kill(2) cannot be forged, but the sender's uid can be kept. */
    CALL(setresuid, command->sender_uid, -1, -1);
    result = CALL(kill, command->pid, command->value);
    CALL(setresuid, 0, -1, -1);
    return result;
}

static void obey(const struct command *command, int is_init) {
    long result = 0, group;
    char digits[16];
    state.turn = command->turn;
    switch (command->op) {
    case SIGNAL:
        result = CALL(kill, command->pid, command->value);
        break;
    case SIGNAL_GROUP:
        group = CALL(getpgid, command->pid);
        result = CALL(kill, group > 1 ? -group : command->pid, command->value);
        report((struct event){.kind = TOLD}, 0, 0, NONE);
        break;
    case QUEUE:
        result = queue_signal(command);
        break;
    case FOREGROUND:
        result = CALL(ioctl, state.terminal, TIOCSPGRP, &command->value);
        break;
    case LEAVE:
        if (!is_init) quit(0);
        break;
    case TELL_LAST_ID:
        result = CALL(pread64, state.counter, digits, sizeof digits, 0);
        if (result > 0) report((struct event){.kind = LAST_ID}, digits, result, NONE);
        break;
    case SET_LAST_ID:
        result = CALL(pwrite64, state.counter, command->siginfo, length_of(command->siginfo), 0);
        break;
    case TELL_OFFSETS:
        report_with_offsets((struct event){.kind = OFFSETS});
    }
    if (result < 0 && result != -ESRCH) report((struct event){.kind = REFUSED, .value = -result}, &command->op, sizeof command->op, NONE);
}

/* Init is told by SIGUSR1 or SIGCHLD that the parent has left.  Until then it only reaps, and watches for the end. */
static __attribute__((noreturn)) void serve(int is_init, int is_parent) {
    for (;;) {
        struct signalfd_siginfo info;
        struct command command;
        is_parent |= reap();
        struct pollfd watched[] = {{state.control, is_parent ? POLLIN : 0, 0}, {state.signals, POLLIN, 0}};
        CALL(poll, watched, 2, -1);
        if (watched[0].revents & POLLHUP) quit(0);
        if (watched[1].revents && CALL(read, state.signals, &info, sizeof info) > 0) is_parent |= info.ssi_signo == SIGUSR1;
        else if (watched[0].revents && CALL(read, state.control, &command, sizeof command) > 0) obey(&command, is_init);
    }
}

/* The placeholder ancestors, while they start the job. */

static __attribute__((noreturn)) void be_parent(void) {
    int joins_group = job.pgid && job.pgid != job.sid;
    EACH(struct cover, one, job.covers) {
        long tree = CALL(open_tree, AT_FDCWD, AT(one->file), OPEN_TREE_CLONE | AT_SYMLINK_NOFOLLOW);
        long result = tree < 0 ? tree : CALL(move_mount, tree, "", AT_FDCWD, AT(one->target), MOVE_MOUNT_F_EMPTY_PATH);
        must(AT(one->target), result);
        CALL(close, tree);
    }
    if (joins_group && job.pgid != 1 && job.pgid != job.pid) {
        /* The group's leader may exit at once: a zombie keeps its group until it is reaped. */
        if (job.pgid != job.parent && !must("fork the group leader", fork_as(job.pgid, CLONE_FILES, 0))) quit(0);
        must("create the process group", CALL(setpgid, job.pgid, job.pgid));
    }
    int has_cgroup = job.cgroup != NONE;
    if (!must("fork the job", fork_as(job.pid, has_cgroup ? CLONE_INTO_CGROUP : 0, has_cgroup ? FD(job.cgroup) : 0))) be_job();
    if (joins_group) CALL(setpgid, job.pid, job.pgid); /* as the job does, but surely before the leader is reaped */
    int *opened = state.opened;
    EACH(struct descriptor, one, job.descriptors) {
        if (one->copy_of == NONE && !one->inode) CALL(close, *opened);
        opened++;
    }
    serve(job.parent == 1, 1);
}

static __attribute__((noreturn)) void be_leader(void) {
    lead_session();
    if (job.parent == job.sid || !must("fork the parent", fork_as(job.parent, CLONE_FILES, 0))) be_parent();
    CALL(wait4, job.parent);
    CALL(kill, 1, SIGUSR1);
    for (;;) CALL(pause, 0);
}

static unsigned long device_of(const char *path) {
    struct stat found;
    must(path, CALL(stat, path, &found));
    return found.st_dev;
}

/* As root, like CRIU: the user may hold a file that only root could open.  The file server decides. */
static int open_for_job(const struct descriptor *wanted) {
    struct open_how how = {.flags = wanted->flags | O_NONBLOCK | O_NOCTTY | O_CLOEXEC, .resolve = RESOLVE_NO_SYMLINKS};
    int fd = must(AT(wanted->path), CALL(openat2, AT_FDCWD, AT(wanted->path), &how, sizeof how));
    if (wanted->inode) {
        struct stat found;
        must("stat", CALL(fstat, fd, &found));
        if (found.st_dev != device_of("/") || (long)found.st_ino != wanted->inode) must(AT(wanted->path), -ESTALE);
        must(AT(wanted->path), CALL(lseek, fd, wanted->position, 0 /* SEEK_SET */));
    }
    must(AT(wanted->path), CALL(fcntl, fd, F_SETFL, wanted->flags));
    return fd;
}

static __attribute__((noreturn)) void be_init(void) {
    set_ignored(SIGCHLD, 0);
    if (!must("read the request", receive(state.control, &job, REQUEST_BYTES))) quit(0);
    unsigned long wanted = 1 << (SIGCHLD - 1) | 1 << (SIGUSR1 - 1); /* each reader gets its own */
    state.signals = must("signalfd", CALL(signalfd4, -1, &wanted, SIGSET_BYTES, O_CLOEXEC));
    /* The kernel detaches a mount whose mount point has been replaced at home. */
    if (device_of("/dev") == device_of("/")) must("/dev", -ESTALE);
    must("mount /proc", CALL(mount, "proc", "/proc", "proc", MS_NOSUID | MS_NODEV | MS_NOEXEC));
    state.counter = must("open ns_last_pid", CALL(open, "/proc/sys/kernel/ns_last_pid", O_RDWR | O_CLOEXEC));
    must("write ns_last_pid", CALL(write, state.counter, AT(job.last_pid.start), job.last_pid.count));
    if (job.devpts != NONE)
        must("mount /dev/pts", CALL(move_mount, FD(job.devpts), "", AT_FDCWD, "/dev/pts", MOVE_MOUNT_F_EMPTY_PATH));
    unsigned long devices[] = {device_of("/proc"), device_of("/dev/pts")};
    report((struct event){.kind = BORN}, devices, sizeof devices, NONE);
    state.terminal = job.terminal ? must("open the terminal", CALL(open, AT(job.terminal), O_RDWR | O_NOCTTY | O_CLOEXEC)) : NONE;
    int *opened = state.opened;
    EACH(struct descriptor, one, job.descriptors)
        *opened++ = one->given != NONE ? FD(one->given) : one->path ? open_for_job(one) : NONE;

    if (job.sid == 1) lead_session();
    else if (job.sid) must("setsid", CALL(setsid, 0));
    else if (job.pgid == 1) must("create the process group", CALL(setpgid, 0, 0));
    if (job.sid > 1 && job.sid != job.pid) {
        if (!must("fork the session leader", fork_as(job.sid, CLONE_FILES, 0))) be_leader();
    } else if (job.parent == 1 || !must("fork the parent", fork_as(job.parent, CLONE_FILES, 0))) {
        be_parent();
    }
    serve(1, 0);
}

/* The spawner.  Descriptor 0 is its socket. */

static void fork_init(void) {
    long init = fork_as(0, CLONE_NEWPID | CLONE_NEWNS, 0);
    if (init < 0) report_failure("create the namespaces", init);
    if (init) return;
    CALL(close, 0);
    be_init();
}

__attribute__((noreturn, force_align_arg_pointer)) void _start(void) {
    static const char ready[] = "{\"ev\": \"ready\"}";
    unsigned long all = ~0UL;
    char needs_outer_group;
    CALL(rt_sigprocmask, SIG_SETMASK, &all, 0, SIGSET_BYTES);
    set_ignored(SIGCHLD, 1);
    CALL(write, 0, ready, sizeof ready - 1);
    while (receive(0, &needs_outer_group, 1) > 0) {
        state.control = FD(0);
        if (!needs_outer_group) {
            fork_init();
        } else if (!fork_as(0, 0, 0)) { /* the job's group is outside its namespace, and must not be another job's */
            must("setsid", CALL(setsid, 0));
            fork_init();
            quit(0);
        }
        CALL(close, state.control);
    }
    quit(0);
}
