"""Credentials, scheduling attributes and flags of a process, and changes to them between moves."""

import ctypes
import mmap
import os

from steps import equal, eventually, main, row, turns

libc = ctypes.CDLL(None, use_errno=True)
PR_SET_PDEATHSIG, PR_GET_PDEATHSIG = 1, 2
PR_GET_KEEPCAPS, PR_SET_KEEPCAPS = 7, 8
PR_CAPBSET_DROP = 24
PR_GET_SECUREBITS, PR_SET_SECUREBITS = 27, 28
PR_SET_TIMERSLACK, PR_GET_TIMERSLACK = 29, 30
PR_SET_CHILD_SUBREAPER, PR_GET_CHILD_SUBREAPER = 36, 37
PR_SET_NO_NEW_PRIVS, PR_GET_NO_NEW_PRIVS = 38, 39
CAP_SYS_PACCT, CAP_SYS_TIME = 20, 25


def call(*arguments: int) -> int:
    ctypes.set_errno(0)
    result = libc.prctl(*arguments, *[0] * (5 - len(arguments)))
    if result < 0:
        raise OSError(ctypes.get_errno(), f"prctl{arguments}")
    return result


def told(option: int) -> int:
    """The result of a prctl(2) query that returns its value through a pointer."""
    value = ctypes.c_int(-1)
    if libc.prctl(option, ctypes.byref(value), 0, 0, 0) < 0:
        raise OSError(ctypes.get_errno(), f"prctl {option}")
    return value.value


def rights() -> list[str]:
    """Ids, groups, capabilities and no_new_privs of every thread, as the kernel shows them."""
    wanted = ("Uid:", "Gid:", "Groups:", "Cap", "NoNewPrivs:")
    found = []
    for tid in sorted(os.listdir("/proc/self/task")):
        with open(f"/proc/self/task/{tid}/status") as status:
            found += [" ".join(line.split()) for line in status if line.startswith(wanted)]
    return found


def keeps(*changes: object) -> None:
    """Make one change on each node, and check on the next that it has been kept."""
    before = rights()
    for turn in turns():
        equal(rights(), before)
        if turn <= len(changes):
            changes[turn - 1]()
        before = rights()


@row("root gives up its rights while away", "root")
def gives_up_root() -> None:
    def become_user() -> None:
        os.setgroups([1000, 5])
        os.setresgid(1000, 1000, 1000)
        os.setresuid(1000, 1000, 1000)

    keeps(become_user)


@row("root takes another user's rights and its own again, at every place", "root")
def takes_turns() -> None:
    keeps(
        lambda: os.setresuid(-1, 1000, -1),
        lambda: os.setresuid(-1, 0, -1),
        lambda: os.setresgid(7, 8, 9),
        lambda: os.setresuid(1000, 1000, 0),
    )


@row("capabilities and the bounding set are given up while away", "root")
def gives_up_capabilities() -> None:
    def drop() -> None:
        header = (ctypes.c_uint32 * 2)(0x20080522, 0)
        data = (ctypes.c_uint32 * 6)()
        equal(libc.capget(header, data), 0)
        for number in (0, 1):  # effective, permitted
            data[number] &= ~(1 << CAP_SYS_TIME)
        equal(libc.capset(header, data), 0)

    keeps(lambda: call(PR_CAPBSET_DROP, CAP_SYS_PACCT), drop)


@row("a thread's rights are its own", "root")
def of_a_thread() -> None:
    import threading

    changed, end = threading.Event(), threading.Event()

    def other() -> None:
        libc.syscall(117, 1000, 1000, 1000)  # setresuid(2) of this thread alone
        changed.set()
        end.wait()

    thread = threading.Thread(target=other)

    def begin() -> None:
        thread.start()
        changed.wait()

    keeps(begin)
    end.set()
    thread.join()


@row("no_new_privs, once set, stays set")
def no_new_privileges() -> None:
    keeps(lambda: call(PR_SET_NO_NEW_PRIVS, 1))


@row("what it has asked for its memory away: wipe on fork, membarrier, no huge pages")
def memory_wishes() -> None:
    wipe_on_fork, keep_on_fork, membarrier, barrier, set_no_huge, get_no_huge = 18, 19, 324, 8, 41, 42
    calls = ctypes.CDLL(None)

    def seen_by_a_child(page: mmap.mmap) -> int:
        if not (child := os.fork()):
            os._exit(page[0])
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])

    old, new = mmap.mmap(-1, 1, flags=mmap.MAP_PRIVATE), None
    old.madvise(wipe_on_fork)
    old[0] = 1
    for turn in turns():
        equal(seen_by_a_child(old), int(turn % 2 == 0), "what was there at first")
        old.madvise(keep_on_fork if turn % 2 else wipe_on_fork)
        if new is not None:
            equal(seen_by_a_child(new), 0, "what is to be wiped")
            equal(calls.syscall(membarrier, barrier, 0, 0), 0, "membarrier")
            equal(calls.prctl(get_no_huge, 0, 0, 0, 0), 1, "PR_GET_THP_DISABLE")
        new = mmap.mmap(-1, 1, flags=mmap.MAP_PRIVATE)
        new.madvise(wipe_on_fork)
        new[0] = 1
        calls.syscall(membarrier, 2 * barrier, 0, 0)
        calls.prctl(set_no_huge, 1, 0, 0, 0)


@row("how memory was mapped away: without a reserve, growing down, and from a file that it may write to")
def mapped_how() -> None:
    grows_down, no_reserve, page = 0x100, 0x4000, mmap.PAGESIZE
    calls = ctypes.CDLL(None)
    calls.mmap.restype = ctypes.c_void_p
    kept = []
    for turn in turns():
        for vast, stack, of_file in kept:
            equal(vast[5 << 30], 1)
            with open("/proc/self/smaps") as smaps:
                equal("gd" in smaps.read().split(f"{stack:x}-")[1].split("VmFlags:")[1].split("\n")[0], True, "gd")
            for protection in (mmap.PROT_READ | mmap.PROT_WRITE, mmap.PROT_READ):
                equal(calls.mprotect(ctypes.c_void_p(of_file), page, protection), 0, "mprotect")
        vast = mmap.mmap(-1, 64 << 30, flags=mmap.MAP_PRIVATE | no_reserve)
        vast[5 << 30] = 1
        stack = calls.mmap(None, page, mmap.PROT_WRITE, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS | grows_down, -1, 0)
        with open(f"mapped-{turn}", "w+") as file:
            kept.append((vast, stack, calls.mmap(None, page, mmap.PROT_READ, mmap.MAP_SHARED, file.fileno(), 0)))


@row("securebits and keep-caps, changed at every place", "root")
def securebits() -> None:
    bits = [0, 1 << 2, 1 << 2 | 1 << 0, 1 << 6, 1 << 6 | 1 << 7]
    last = 0
    for turn in turns():
        equal(call(PR_GET_SECUREBITS), last)
        last = bits[turn % len(bits)]
        call(PR_SET_SECUREBITS, last)


@row("subreaper, death signal, timer slack and personality, changed at every place")
def flags_change() -> None:
    def read() -> tuple[int, ...]:
        slack = call(PR_GET_TIMERSLACK)
        return told(PR_GET_CHILD_SUBREAPER), told(PR_GET_PDEATHSIG), slack, libc.personality(0xFFFFFFFF)

    before = read()
    for turn in turns():
        equal(read(), before)
        call(PR_SET_CHILD_SUBREAPER, turn % 2)
        call(PR_SET_PDEATHSIG, 10 + turn)
        call(PR_SET_TIMERSLACK, 60_000 + turn)
        libc.personality(0x0040000 if turn % 2 else 0)
        before = read()


@row("scheduling policy, nice value, I/O priority and processors, changed at every place")
def scheduling_changes() -> None:
    policies = [os.SCHED_BATCH, os.SCHED_BATCH, os.SCHED_OTHER, os.SCHED_BATCH, os.SCHED_IDLE]
    everywhere = os.sched_getaffinity(0)

    def read() -> tuple[object, ...]:
        return os.sched_getscheduler(0), os.nice(0), libc.syscall(252, 1, 0), os.sched_getaffinity(0)

    before = read()
    for turn in turns():
        equal(read(), before)
        os.sched_setscheduler(0, policies[turn], os.sched_param(0))
        os.nice(1)
        libc.syscall(251, 1, 0, (2 << 13) | turn)
        os.sched_setaffinity(0, {0} if turn % 2 else everywhere)
        before = read()


@row("a low limit of descriptors, with higher ones open")
def low_limit() -> None:
    import resource

    for number in (400, 900):
        os.dup2(os.open("/etc/hostname", os.O_RDONLY), number)
    resource.setrlimit(resource.RLIMIT_NOFILE, (16, 64))
    for _ in turns():
        equal(len(os.pread(900, 1, 0)), 1)
        equal(resource.getrlimit(resource.RLIMIT_NOFILE), (16, 64))


@row("real, effective and saved ids that differ", "root")
def mixed_ids() -> None:
    os.setgroups([1000, 5])
    os.setresgid(1000, 5, 0)
    os.setresuid(1000, 7, 0)
    keeps()


@row("a library of which the administrator has put a new version in its place", "root")
def replaced_library() -> None:
    os.chmod(".", 0o755)
    for name, version in (("library", b"old"), ("update", b"new")):
        with open(name, "wb") as file:
            file.write(version * 5000)
        os.chmod(name, 0o644)
    with open("library", "rb") as file:
        mapped = mmap.mmap(file.fileno(), 0, mmap.MAP_PRIVATE, mmap.PROT_READ | mmap.PROT_EXEC)
    os.rename("update", "library")
    os.setgroups([])
    os.setresgid(1000, 1000, 1000)
    os.setresuid(1000, 1000, 1000)
    libc.prctl(4, 1, 0, 0, 0)  # PR_SET_DUMPABLE, or it would stay
    for _ in turns():
        equal(mapped[:], b"old" * 5000)
        with open("library", "rb") as file:
            equal(file.read(), b"new" * 5000)


@row("root that has shut itself into a directory", "root")
def chrooted() -> None:
    os.makedirs("cell/inner", exist_ok=True)
    os.chroot("cell")
    os.chdir("/")
    for turn in turns():
        equal(sorted(os.listdir("/"))[0], "inner")
        os.mkdir(f"/made-{turn}")
        os.rmdir(f"/made-{turn}")


@row("a daemon has called chroot and dropped root, with its log outside", "root")
def daemon() -> None:
    os.makedirs("cell/inner", exist_ok=True)
    log = os.open("log", os.O_RDWR | os.O_CREAT | os.O_APPEND, 0o600)
    os.chmod(".", 0o700)
    os.chroot("cell")
    os.chdir("/")
    os.setgroups([])
    os.setresgid(1000, 1000, 1000)
    os.setresuid(1000, 1000, 1000)
    libc.prctl(4, 1, 0, 0, 0)  # PR_SET_DUMPABLE, or it would stay
    for turn in turns():
        os.write(log, b"%d\n" % turn)
        equal(os.pread(log, 100, 0), b"".join(b"%d\n" % each for each in range(1, turn + 1)))
        equal((os.listdir("/"), os.getcwd(), os.access("/inner", os.W_OK)), (["inner"], "/", False))


@row("root shuts itself into a directory while away", "root")
def shuts_itself_in() -> None:
    os.makedirs("cell/inner", exist_ok=True)
    for turn in turns():
        if turn == 1:
            os.chroot("cell")
            os.chdir("/")
        equal(os.listdir("/"), ["inner"])


@row("a root process unshares its network namespace while away", "root")
def parts_with_network() -> None:
    import socket

    for turn in turns():
        if turn == 1:
            equal(libc.unshare(0x40000000), 0)
        equal([name for _, name in socket.if_nameindex()], ["lo"])


@row("hard limits, lowered at every place")
def hard_limits() -> None:
    import resource

    before = {name: resource.getrlimit(getattr(resource, name)) for name in ("RLIMIT_NOFILE", "RLIMIT_NPROC")}
    for turn in turns():
        for name, limit in before.items():
            equal(resource.getrlimit(getattr(resource, name)), limit, name)
        resource.setrlimit(resource.RLIMIT_NOFILE, (200 - turn, 400 - turn))
        before["RLIMIT_NOFILE"] = (200 - turn, 400 - turn)


@row("a child forked away writes on to a file that has no write permission")
def read_only() -> None:
    def write(name: str, wait: int) -> None:
        fd = os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o444)
        os.write(fd, b"before")
        os.read(wait, 1)
        os.write(fd, b" and after")

    child = tell = 0
    for turn in turns():
        if child:
            os.close(tell)
            equal(os.waitpid(child, 0)[1], 0)
            with open(f"file-{turn - 1}") as file:
                equal(file.read(), "before and after")
        wait, tell = os.pipe()
        child = os.fork()
        if not child:
            os.close(tell)
            write(f"file-{turn}", wait)
            os._exit(0)
        os.close(wait)
        eventually(lambda turn=turn: os.path.exists(f"file-{turn}"), "its file")
    os.close(tell)
    equal(os.waitpid(child, 0)[1], 0)


if __name__ == "__main__":
    main()
