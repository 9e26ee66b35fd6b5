"""A job sees the machine and has the rights and limits of its home, whether it was placed or moved."""

import contextlib
import os
import re
import shlex
import shutil
import struct
import subprocess
from types import SimpleNamespace

import pytest

from migrated.core.syscall_rules import HOOK_MARK, PASS_MARK
from omlab.process import PIPE, TERMINAL
from omprotocol.errors import MosixError
from tests.e2e.conftest import PROGRAMS, PYTHON, ask, migrate, read_line, start
from tests.e2e.recalls.test_recall import where, why_it_came
from tests.e2e.security.test_job_limits import scope  # noqa: F401
from tests.support.capabilities import require
from tests.support.clusters import configure, own_cluster, start_daemons, stay, wait_for_map
from tests.support.placed_lab import PLACING, is_placed, wait_until_placing
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
ANSWERS = 'echo ready; while read line; do eval "$line" 2>&1 | xargs; done'
WHERE = "grep -q '^Seccomp:.0' /proc/self/status && echo home || echo away"
IS_IN_JAIL = "'Seccomp:\\t0' not in open('/proc/self/status').read()"
UNHOOKED_STAT = bytes.fromhex("b8040000000f05c3")  # mov eax, 4; syscall; ret
ODD_FILES = """cp /usr/bin/true /run/program; mkdir /read-only; mount -t tmpfs none /read-only
install -m 666 /dev/null /read-only/file; mknod -m 666 /read-only/zero c 1 5; mount -o remount,ro /read-only
mkdir /later; mount -t tmpfs none /later"""
LINKS = "ln -sfn {terminal} /tmp/terminal-{pid}; ln -sfn /proc/{pid} /tmp/process-{pid}"
HOLDER = "import os; print('ready', os.ttyname(os.openpty()[1]), sep='\\n', flush=True); input()"
SPAWNS = """public class Spawns {
    public static void main(String[] arguments) throws Exception {
        System.out.println("ready");
        for (var input = new java.util.Scanner(System.in); input.hasNextLine(); )
            System.out.println(new ProcessBuilder(input.nextLine()).start().waitFor());
    }
}
"""
NET_RAW = struct.pack("<5I", 0x2000001, 1 << 13, 0, 0, 0)


@pytest.fixture(scope="module")
def lab(run_label):
    with own_cluster(2, f"{run_label}-boundary", start_daemon=False, real_time=True) as cluster:
        configure(cluster.nodes[1], PLACING)
        cluster.nodes[1].run(["sh", "-ec", ODD_FILES])
        start_daemons(*cluster.nodes.values())
        wait_for_map(cluster)
        stay(*cluster.nodes.values())
        shutil.copy(PROGRAMS / "recalled.py", cluster.nodes[1].path_of("/tmp"))
        wait_until_placing(cluster.nodes[1])
        yield cluster


@pytest.fixture
def home(lab):
    return lab.nodes[1]


@contextlib.contextmanager
def shell_away(home, way):
    """A shell on node 2 that answers each command with one line."""
    if way == "placed":
        wait_until_placing(home)
    with start(home, *["mosrun", "-2"] * (way == "placed"), "sh", "-c", ANSWERS, user="om") as shell:
        if way == "moved":
            migrate(home, shell, 2)
        assert (is_placed(home, shell.pid), ask(shell, WHERE)) == (way == "placed", "away")
        yield shell


@pytest.fixture(params=["placed", "moved"])
def shell(home, request):
    with shell_away(home, request.param) as started:
        yield started


def at_home(home, command):
    return home.run(["sh", "-c", f"cd /tmp; {{ {command}; }} 2>&1 | xargs"], user="om").stdout.strip()


def with_links(home, other, command):
    """Fills in the PID and the terminal of a HOLDER, and makes the LINKS to them."""
    names = {"pid": other.pid, "terminal": read_line(other)}
    home.run(["sh", "-ec", LINKS.format(**names)], user="om")
    return command.format(**names)


def test_the_usual_paths_cause_no_recall(home, shell):
    files = (
        "/proc/self/status /proc/cpuinfo /proc/meminfo /proc/filesystems /proc/mounts /sys/devices/system/cpu/online"
    )
    command = (
        f"head -qc1 /dev/zero /dev/urandom {files} | wc -c; echo >/dev/null; echo 1 >/dev/stdout; realpath /dev/null; "
        "ls -d /dev/shm /dev/pts/ptmx /sys/kernel/mm; stat -c '%d %i %F' /dev /dev/null /dev/fd; "
        "mkdir -p /dev/shm/a/b; rm -r /dev/shm/a; cat /sys/fs/selinux/none /sys/fs/cgroup/none"
    )
    assert ask(shell, f"{{ {command}; }}") == at_home(home, command)
    assert ask(shell, WHERE) == "away"
    assert "it was about to" not in home.run(["mosctl", "explain", str(shell.pid)]).stdout


def test_the_counters_of_home_are_read_without_a_recall(home, shell):
    disk = f"/sys/block/{max(os.listdir('/sys/block'))}"
    command = f"cut -c1-6 /proc/net/dev /proc/diskstats; realpath -e {disk} /sys/block/none; stat -c %F {disk} {disk}/"
    assert ask(shell, f"{{ {command}; }}") == at_home(home, command)
    received = "grep eth1 /proc/net/dev | cut -d: -f2"
    counts = [int(line.split()[0]) for line in (at_home(home, received), ask(shell, received), at_home(home, received))]
    assert counts == sorted(counts)
    assert ask(shell, WHERE) == "away"


def test_a_placed_job_renames_itself_without_a_recall(home):
    wait_until_placing(home)
    with start(home, "mosrun", "-2", PYTHON, "/tmp/recalled.py", user="om") as process:
        for name in ("first", "a-name-that-is-too-long"):
            assert ask(process, f"libc.prctl(15, b'{name}')") == "0"
            assert home.path_of(f"/proc/{process.pid}/comm").read_text() == f"{name[:15]}\n"
        assert (is_placed(home, process.pid), ask(process, IS_IN_JAIL)) == (True, "True")


@pytest.mark.parametrize(
    ("way", "command"),
    [
        ("placed", "ls /dev"),
        slow("placed", "true <>/dev/fuse && echo opened"),
        slow("placed", "cut -c1-20 /proc/net/dev_mcast"),
        slow("placed", "cat /sys/class/net/eth1/address"),
        ("moved", "stat -c '%F %t %T %i' /dev/fuse"),
        slow("moved", "ls /sys/class/net"),
        slow("moved", "cut -c1-20 /proc/self/net/dev_mcast"),
        slow("moved", "cat /proc/1/comm"),
        slow("placed", "head -c3 /read-only/zero | wc -c"),
    ],
)
def test_devices_are_those_of_home(home, way, command):
    with shell_away(home, way) as shell:
        assert ask(shell, command) == at_home(home, command)


@pytest.mark.parametrize(("way", "path"), [("placed", "/proc/keys"), ("moved", "/proc/sysvipc/shm")])
def test_what_proc_says_about_other_users_is_read_at_home(home, way, path):
    with shell_away(home, way) as shell:
        logged = len(home.log())
        assert ask(shell, f"cat {path} >/dev/null && echo read") == "read"
        home.wait_for(lambda: f"about to use {path}" in home.log()[logged:], "the recall in the log")


def test_a_stat_that_the_shim_emulates_finds_a_device_of_home(home):
    with start(home, PYTHON, "/tmp/recalled.py", user="om") as process:
        migrate(home, process, 2)
        assert ask(process, f"(code := mmap.mmap(-1, 8, mmap.MAP_PRIVATE, 7)).write({UNHOOKED_STAT})") == "8"
        function = "ctypes.CFUNCTYPE(ctypes.c_int)(ctypes.addressof(ctypes.c_char.from_buffer(code)))"
        assert ask(process, f"{function}(b'/dev/fuse', ctypes.create_string_buffer(144))") == "0"
        assert "because it was about to use /dev/fuse" in why_it_came(home, process)
        ask(process, "os.chdir('/dev'), os.open('/proc/diskstats', 0)")
        with pytest.raises(MosixError, match=r"working directory is /dev.*/proc/diskstats"):
            migrate(home, process, 2)


@pytest.mark.parametrize(
    ("way", "command"),
    [
        ("placed", "cat /proc/{pid}/comm"),
        slow("placed", "ls /proc | grep -x {pid}"),
        slow("placed", "stat -c %U {terminal}"),
        slow("moved", "readlink /proc/{pid}/cwd"),
        ("moved", "ls /dev/pts"),
        slow("placed", "env -C /proc cat {pid}/comm"),
        slow("moved", "env -C /dev/pts stat -c %U ./$(basename {terminal})"),
        slow("moved", "cat /tmp/../proc/{pid}/comm"),
        slow("placed", "cat /tmp/process-{pid}/comm"),
        slow("moved", "stat -L -c %U /tmp/terminal-{pid}"),
        slow("placed", "env -C / cat proc/{pid}/comm"),
        slow("moved", "env -C /proc/{pid} cat comm"),
        slow("placed", "env -C /proc ls . | grep -x {pid}"),
    ],
)
def test_the_other_processes_and_terminals_of_home_exist(home, way, command):
    with start(home, PYTHON, "-c", HOLDER, user="om") as other, shell_away(home, way) as shell:
        command = with_links(home, other, command)
        assert ask(shell, command) == at_home(home, command)


@pytest.mark.parametrize("way", [slow("placed"), "moved"])
def test_the_parent_and_the_session_leader_are_the_real_ones(home, way):
    if way == "placed":
        wait_until_placing(home)
    child = [*["mosrun", "-2"] * (way == "placed"), PYTHON, "/tmp/recalled.py"]
    with start(
        home, "setsid", "-w", "sh", "-c", '"$@"; exit', "leader", "timeout", "--foreground", "600", *child, user="om"
    ) as top:
        pid, *ancestors = ask(top, "f'{os.getpid()} {os.getppid()} {os.getsid(0)}'").strip("'").split()
        if way != "placed":
            home.run(["migrate", pid, "2"])
        for ancestor in ancestors:
            facts = "stat -c %U P; head -qn1 P/comm P/status; cut -d ' ' -f2-7 P/stat; wc -c <P/cmdline"
            facts = facts.replace("P", f"/proc/{ancestor}")
            assert ask(top, f"shell({facts!r})") == at_home(home, facts) + " (0)"
        assert ask(top, IS_IN_JAIL) == "True"
        links = "; ".join(f"readlink /proc/{one}/exe /proc/{one}/cwd /proc/{one}/fd/0" for one in ancestors)
        assert ask(top, f"shell({links!r})") == at_home(home, links) + " (0)"


def test_each_thread_and_forked_child_has_the_mounts_and_cgroups_of_home(home):
    with start(home, PYTHON, "/tmp/recalled.py", user="om") as process:
        ask(process, "(read := lambda top: [open(f'{top}/{name}').read() for name in ('mountinfo', 'cgroup')])")
        ask(process, "(wanted := read('/proc/self')), (pool := __import__('concurrent.futures').futures)")
        migrate(home, process, 2)
        for expression in (
            "read('/proc/thread-self') == wanted",
            "pool.ThreadPoolExecutor(1).submit(lambda: read(f'/proc/self/task/{libc.gettid()}')).result() == wanted",
            "not os.waitpid(os.fork() or os._exit(read('/proc/self') != wanted), 0)[1]",
        ):
            assert (ask(process, expression), where(home, process)) == ("True", 2)


def test_a_process_stays_with_an_open_file_that_would_describe_the_jail(home):
    with start(home, PYTHON, "/tmp/recalled.py", user="om") as process:
        ask(process, "os.open('/proc/self/mountinfo', 0), os.open('/proc/1/stat', 0)")
        with pytest.raises(MosixError, match=r"/mountinfo, which another node cannot use.*/proc/1/stat"):
            migrate(home, process, 2)


def test_an_open_file_of_sysfs_keeps_its_name(home):
    with start(home, PYTHON, "/tmp/recalled.py", user="om") as process:
        fd = ask(process, "os.open('/sys/kernel/uevent_seqnum', 0)")
        migrate(home, process, 2)
        assert ask(process, f"os.readlink('/proc/self/fd/{fd}') == '/sys/kernel/uevent_seqnum'") == "True"


def test_a_name_that_home_lacks_causes_no_recall(home, shell):
    command = "gcc -x c -E /dev/null | md5sum; ls /dev/nvidia0 /sys/nothing /proc/sys/nothing /proc/driver/nvidia"
    command += "; cat /proc/4000000/comm /proc/self/nothing /dev/pts/999"
    assert ask(shell, f"{{ {command}; }}") == at_home(home, command)
    assert ask(shell, WHERE) == "away"
    assert ask(shell, "mkdir /dev/nvidia0") == at_home(home, "mkdir /dev/nvidia0")


def test_sysctls_and_cgroups_are_read_from_home(home, shell):
    home.run(["sh", "-c", f"echo {1000 + shell.pid % 1000} >/proc/sys/net/core/somaxconn"])
    command = (
        "cat /proc/sys/net/core/somaxconn /proc/sys/vm/overcommit_memory /proc/self/cgroup /proc/net/if_inet6; "
        "find /sys/fs/cgroup/cgroup.controllers /sys/fs/cgroup/memory/memory.limit_in_bytes -exec cat {} +"
    )
    assert ask(shell, f"{{ {command}; }}") == at_home(home, command)
    assert ask(shell, WHERE) == "away"


def test_a_process_away_reads_its_start_time_and_cpu_time_as_at_home(home):
    fields = "open('/proc/%s/stat').read().split()"
    with start(home, PYTHON, "/tmp/recalled.py", user="om") as process:
        ask(process, "any(iter(lambda: os.times().user > 0.3, None))")
        started = ask(process, f"{fields % 'self'}[21]")
        for name in ("self", process.pid):
            migrate(home, process, 2)
            assert ask(process, f"{fields % name}[21]") == started
            assert ask(process, f"{fields % name}[2]") == "R"
            assert ask(process, f"abs(int({fields % name}[13]) / 100 - os.times().user) < 0.1") == "True"
            assert ask(process, IS_IN_JAIL) == "True"
            ask(process, "(file := open('/proc/self/stat'))")
            migrate(home, process, "home")
            assert ask(process, IS_IN_JAIL) == "False"
            with pytest.raises(MosixError, match="/stat"):
                migrate(home, process, 2)
            assert ask(process, "(file.read().split()[21], file.close())[0]") == started


def test_a_process_counts_its_descriptors_away_and_identifies_its_sockets_at_home(home):
    count, link = "len(os.listdir(f'/proc/{os.getpid()}/fd'))", "os.readlink(f'/proc/{os.getpid()}/fd/{sock.fileno()}')"
    with start(home, PYTHON, "/tmp/recalled.py", user="om") as process:
        ask(process, "(sock := socket.create_server(('127.0.0.1', 0)))")
        before = ask(process, count), ask(process, link)
        migrate(home, process, 2)
        assert (ask(process, count), ask(process, IS_IN_JAIL)) == (before[0], "True")
        assert (ask(process, link), ask(process, IS_IN_JAIL)) == (before[1], "False")


def test_a_process_finds_the_start_time_of_its_child_unchanged(home):
    start_of = "open(f'/proc/{%s}/stat').read().split()[21]"
    with start(home, PYTHON, "/tmp/recalled.py", user="om") as process:
        ask(process, "(child := os.posix_spawn('/usr/bin/sleep', ['sleep', '600'], {}))")
        before = ask(process, start_of % "child")
        migrate(home, process, 2)
        assert ask(process, start_of % "child") == before
        ask(process, "(later := os.posix_spawn('/usr/bin/true', ['true'], {}))")
        ask(process, "os.waitid(os.P_PID, later, os.WEXITED | os.WNOWAIT)")
        away = ask(process, start_of % "later")
        assert ask(process, IS_IN_JAIL) == "True"
        migrate(home, process, "home")
        assert (ask(process, start_of % "child"), ask(process, start_of % "later")) == (before, away)
        ask(process, "os.kill(child, 9)")


@pytest.mark.slow
@pytest.mark.needs("javac")
def test_java_starts_processes_away(home):
    home.path_of("/tmp/Spawns.java").write_text(SPAWNS)
    with start(home, "java", "/tmp/Spawns.java", user="om") as process:
        migrate(home, process, 2)
        assert [ask(process, program) for program in ("true", "false") * 10] == ["0", "1"] * 10
        assert where(home, process) == 2


def test_a_recall_for_a_child_that_inspects_processes_names_its_program(home):
    with start(home, PYTHON, "/tmp/recalled.py", user="om") as process:
        migrate(home, process, 2)
        assert ask(process, "os.system(f'ps -o etime= -p {os.getppid()} >/dev/null')") == "0"
        assert "because it was about to inspect processes with ps" in why_it_came(home, process)


def test_a_process_comes_home_with_a_file_that_was_read_from_there(home):
    with start(home, PYTHON, "/tmp/recalled.py", user="om") as process:
        migrate(home, process, 2)
        ask(process, "(files := [open('/proc/' + one) for one in ('sys/fs/nr_open', 'self/cgroup', 'mounts')])")
        reread = "os.pread(fd := os.open('/proc/sys/kernel/random/uuid', 0), 99, 0) != os.pread(fd, 99, 0)"
        assert (ask(process, reread), where(home, process)) == ("True", 2)
        assert ask(process, "len(os.listdir('/proc/sys')) > 1") == "True"
        assert "because it was about to use /proc/sys" in why_it_came(home, process)
        assert ask(process, "[one.read() == open(one.name).read() for one in files]") == "[True, True, True]"


def test_the_mount_table_follows_home(home, shell):
    point = f"/tmp/mounted-{shell.pid}"
    command = f"grep -c {point} /proc/self/mountinfo; (while read line; do echo $line; done </proc/mounts) | md5sum"
    assert ask(shell, f"{{ {command}; }}").startswith("0 ")
    home.run(["sh", "-c", f"mkdir {point} && mount -t tmpfs none {point}"])
    assert ask(shell, f"{{ {command}; }}") == at_home(home, command)


@pytest.mark.slow
@pytest.mark.needs("javac")
def test_javac_stays_away(home):
    home.path_of("/tmp/A.java").write_text("class A {}")
    with shell_away(home, "moved") as shell:
        assert (ask(shell, "javac A.java && echo compiled"), ask(shell, WHERE)) == ("compiled", "away")


def test_mounts_are_those_of_home(home, shell):
    command = (
        "stat -f -c '%T %i' /run /usr /dev/shm; df --output=source,fstype,target /run /usr; getconf FILESIZEBITS /usr; "
        "cat /proc/mounts /proc/self/mountinfo | md5sum; read first </proc/self/mounts; echo $first; "
        f"{PYTHON} -c 'import os; print(os.statvfs(\"/run\").f_flag)'"
    )
    assert ask(shell, f"sh -c {shlex.quote(command)}") == at_home(home, command)
    assert "it was about to" not in home.run(["mosctl", "explain", str(shell.pid)]).stdout


def test_access_and_mmap_heed_the_flags_of_a_mount(home, shell):
    script = (
        "import mmap, os; print(os.access('/read-only/file', os.W_OK), os.access('/run/program', os.X_OK), "
        "os.access('/tmp', os.W_OK), os.access('/run', os.X_OK), flush=True); "
        "mmap.mmap(os.open('/run/program', 0), 0, mmap.MAP_PRIVATE, mmap.PROT_EXEC | mmap.PROT_READ)"
    )
    answer = ask(shell, f"{PYTHON} -c {shlex.quote(script)}")
    assert answer.startswith("False False True True")
    assert answer.endswith("Operation not permitted")
    assert "it was about to" not in home.run(["mosctl", "explain", str(shell.pid)]).stdout


def test_a_placed_job_has_the_flags_of_a_mount_that_has_changed_since_its_jail_was_built(home):
    command = "test -w /later || echo read-only"
    with shell_away(home, "placed") as first:
        assert ask(first, command) == ""
        home.run(["mount", "-o", "remount,ro", "/later"])
        with shell_away(home, "placed") as second:
            assert (ask(second, command), ask(second, WHERE)) == ("read-only", "away")


def test_a_program_on_a_noexec_mount_does_not_run(home, shell):
    program = home.path_of("/run/noexec")
    shutil.copy("/usr/bin/true", program)
    command = "cat /run/noexec >/dev/null; env /run/noexec; echo $?"
    assert ask(shell, command) == at_home(home, command)


def test_a_library_on_a_noexec_mount_is_not_loaded(home, shell):
    shutil.copy("/usr/lib/x86_64-linux-gnu/libm.so.6", home.path_of("/run"))
    assert ask(shell, "LD_PRELOAD=/run/libm.so.6 /bin/true 2>&1 | grep -c 'cannot be preloaded'") == "1"
    # Not `explain`, which no longer tells of the recall once a placed job has been sent back to its node.
    recall = rf"\b{shell.pid}\b.*about to load code from a noexec mount"
    home.wait_for(lambda: re.search(recall, home.log() + home.run(["mosctl", "decisions"]).stdout), "the cause")


def test_a_file_has_its_time_of_birth(home, shell):
    os.utime(home.path_of("/tmp/recalled.py"), (-1000, -2000))
    command = "stat -c '%w %x %y %z %d %i %s %a %h %u' /tmp/recalled.py /usr/bin/tac"
    assert ask(shell, command) == at_home(home, command)
    assert ask(shell, "stat -c %F/%w /mfs/") == "directory/-"
    assert ask(shell, WHERE) == "away"


@pytest.mark.parametrize(
    ("way", "mode", "gained"),
    [("placed", 0o2755, "Gid: [0-9]* 0"), ("moved", 0o4755, "Uid: [0-9]* 0"), ("placed", 0o755, "CapEff: 0*2000")],
)
def test_a_program_that_gains_privileges_runs_at_home(home, way, mode, gained):
    program = home.path_of(f"/privileged-{mode:o}")
    shutil.copy("/usr/bin/grep", program)
    program.chmod(mode)
    if mode == 0o755:
        os.setxattr(program, "security.capability", NET_RAW)
    command = f"/{program.name} -ahoc -e '{gained.replace(' ', '.')}' /proc/self/status"
    with shell_away(home, way) as shell:
        assert (ask(shell, f"setpriv --no-new-privs /{program.name} -c x /dev/null"), ask(shell, WHERE)) == (
            "0",
            "away",
        )
        assert ask(shell, command) == at_home(home, command) == "1"


def test_only_landlock_keeps_a_process_with_no_new_privs_at_home(home):
    with start(home, PYTHON, "/tmp/recalled.py", user="om") as process:
        assert ask(process, "libc.prctl(38, 1, 0, 0, 0)") == "0"
        migrate(home, process, 2)
        migrate(home, process, "home")
        confine = "libc.syscall(446, rules := libc.syscall(444, struct.pack('Q', 1 << 11), 8, 0), 0), os.close(rules)"
        assert ask(process, confine) == "(0, None)"
        maps = home.path_of(f"/proc/{process.pid}/maps")
        before = maps.read_text()
        with pytest.raises(MosixError, match="confined by Landlock"):
            migrate(home, process, 2)
        assert (maps.read_text(), ask(process, "1 + 1")) == (before, "2")


@pytest.fixture(scope="module")
def programs(lab):
    require("libc.a")
    builds = {
        "dynamic": ["interrupted.c", "-pthread"],
        "static": ["interrupted.c", "-pthread", "-static"],
        "no-library": ["no_library.c", "-static", "-nostdlib"],
        "no-library-pie": ["no_library.c", "-pie", "-fPIE", "-nostdlib"],
    }
    for name, (source, *options) in builds.items():
        built = lab.nodes[1].path_of(f"/tmp/{name}")
        subprocess.run(["gcc", "-O1", "-Wall", *options, "-o", built, PROGRAMS / source], check=True)


@contextlib.contextmanager
def program_away(home, way, name):
    if way == "placed":
        wait_until_placing(home)
    with start(home, *["mosrun", "-2"] * (way == "placed"), f"/tmp/{name}", user="om") as process:
        if way == "moved":
            migrate(home, process, 2)
        assert (is_placed(home, process.pid), where(home, process)) == (way == "placed", 2)
        yield process


@pytest.mark.parametrize(("way", "name"), [("placed", "dynamic"), slow("moved", "dynamic"), ("moved", "static")])
def test_signals_interrupt_only_calls_that_block(home, programs, way, name):
    with program_away(home, way, name) as process:
        assert (ask(process, "storm"), ask(process, "block")) == ("", "")
        assert ask(process, "again") == "ready"
        assert (ask(process, "thread"), ask(process, "storm"), ask(process, "block")) == ("", "", "")
        assert where(home, process) == 2


def test_signals_interrupt_only_those_waits_for_locks_that_block(home, programs):
    with start(home, "/tmp/dynamic", user="om") as process:
        migrate(home, process, 2)
        assert (ask(process, "storm-more"), ask(process, "block-more"), where(home, process)) == ("", "", 2)


def test_a_signal_handler_does_not_inherit_the_right_to_pass_the_filter(home, programs):
    with program_away(home, "moved", "dynamic") as process, start(home, "sh", "-c", ANSWERS, user="om") as other:
        assert (ask(process, f"handler {other.pid}"), where(home, process)) == ("", 2)


@pytest.mark.parametrize("mark", [PASS_MARK, HOOK_MARK])
def test_a_mark_does_not_open_the_keyrings_of_the_host(home, mark):
    with start(home, PYTHON, "/tmp/recalled.py", user="om") as process:
        migrate(home, process, 2)
        assert ask(process, f"libc.syscall(250, 0, -4, 0, 0, 0, ctypes.c_ulong({mark})) != 0") == "True"
        assert "about to use a kernel keyring" in why_it_came(home, process)


@pytest.mark.parametrize("way", ["placed", "moved"])
def test_a_program_without_hooks_stays_at_home_with_a_handler_that_interrupts(home, programs, way):
    """It is at a terminal: with a pipe for input, a placed one would come home at its first handler of any kind."""
    wait_until_placing(home)
    script = f"echo $$; exec {'mosrun -2' * (way == 'placed')} /tmp/no-library"
    command = ["sh", "-c", 'sh -c "$0"; exit', script]  # the leader of a session is not placed
    with (
        contextlib.closing(home.popen(command, user="om", stdin=TERMINAL, stdout=TERMINAL, stderr=TERMINAL)) as shell,
        open(shell.terminal, closefd=False) as screen,
    ):
        process = SimpleNamespace(pid=int(screen.readline()))
        answers = (line for line in map(str.strip, screen) if line in ("ready", "done", "failed"))

        def typed(word):
            os.write(shell.terminal, f"{word}\n".encode())
            return next(answers)

        assert next(answers) == "ready"
        if way == "moved":
            migrate(home, process, 2)
        assert is_placed(home, process.pid) == (way == "placed")
        assert (typed("restart"), typed("fault"), where(home, process)) == ("done", "done", 2)
        assert typed("interrupt") == "done"
        assert "about to install a signal handler without SA_RESTART" in why_it_came(home, process)
        with pytest.raises(MosixError, match="handler without SA_RESTART"):
            migrate(home, process, 2)
        assert typed("restart") == "done"
        migrate(home, process, 2)


@pytest.mark.parametrize(
    ("way", "name", "command"),
    [
        ("placed", "no-library-pie", "open /proc/{pid}/comm"),
        slow("placed", "no-library", "open ../proc"),
        slow("placed", "no-library", "open /proc/self/net/tcp"),
        ("moved", "no-library", "stat {terminal}"),
        slow("moved", "no-library-pie", "open /read-only/zero"),
        slow("moved", "no-library-pie", "open process-{pid}/comm"),
        slow("placed", "no-library", "open /proc/thread-self/net/tcp"),
    ],
)
def test_a_program_without_hooks_finds_the_processes_and_devices_of_home(home, programs, way, name, command):
    with start(home, PYTHON, "-c", HOLDER, user="om") as other, program_away(home, way, name) as process:
        harmless = "open /etc/passwd", f"open /proc/{process.pid}/comm", "stat /proc"
        missing = "open /proc/self/nothing", "open /proc/4000000/comm", "exec /etc/passwd"
        assert [ask(process, one) for one in (*harmless, *missing)] == ["done"] * 3 + ["failed"] * 3
        assert where(home, process) == 2
        assert ask(process, with_links(home, other, command)) == "done"
        assert "because it was about to use /" in why_it_came(home, process)


def test_a_program_without_hooks_starts_one_that_it_may_not_read(home, programs):
    home.run(["install", "-m", "711", "/tmp/no-library", "/tmp/unreadable"])
    with program_away(home, "moved", "no-library-pie") as process:
        assert (ask(process, "exec /tmp/no-library"), where(home, process)) == ("ready", 2)
        assert ask(process, "exec /tmp/unreadable") == "ready"


def test_a_job_with_limits_of_its_own_does_not_share_a_standing_jail(home, scope):  # noqa: F811
    wait_until_placing(home)
    with home.popen([*scope, "mosrun", "-2", "sh", "-c", ANSWERS], stdin=PIPE, stdout=PIPE) as shell:
        assert read_line(shell) == "ready"
        assert not is_placed(home, shell.pid)
        assert "apart from its user's other jobs" in home.run(["mosctl", "decisions"]).stdout
