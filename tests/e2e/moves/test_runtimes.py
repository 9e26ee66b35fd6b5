"""What language runtimes do unasked: Go keeps a cgroup file open and offers files to epoll; libuv creates io_urings."""

from collections.abc import Iterator

import pytest

from omlab.node import Node
from tests.e2e.conftest import PYTHON, ask, migrate, read_line, start
from tests.e2e.recalls.test_recall import where, why_it_came

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
PROGRAM = PYTHON, "/tmp/recalled.py"
ADDRESS = "/sys/class/net/eth1/address"
"""A file of sysfs that differs between the nodes."""
SYSFS_MAGIC = 0x62656572


@pytest.fixture
def groups(home: Node) -> Iterator[dict[int, str]]:
    """A new, empty cgroup that only home has, by version.  Version 1 is missing if it is not mounted."""
    tops = {2: "/sys/fs/cgroup"}
    if not home.path_of("/sys/fs/cgroup/cgroup.controllers").exists():
        tops = {1: "/sys/fs/cgroup/cpu", 2: "/sys/fs/cgroup/unified"}
    if not all(home.path_of(top).is_dir() for top in tops.values()):
        pytest.skip("needs cgroups of version 2")
    made = {version: f"{top}/runtimes" for version, top in tops.items()}
    for group in made.values():
        home.path_of(group).mkdir()
    yield made
    for group in made.values():
        home.path_of(group).rmdir()


def test_open_kernel_files_are_read_at_home(home: Node, groups: dict[int, str]) -> None:
    names = {1: "cpu.cfs_period_us", 2: "cgroup.max.descendants"}
    paths = [f"{group}/{names[version]}" for version, group in groups.items()]

    def write(value: int) -> None:
        for path in paths:
            home.path_of(path).write_text(str(value))

    with start(home, *PROGRAM, user="om") as process:
        write(123456)
        ask(process, f"(polled := [os.open(path, os.O_RDONLY) for path in {paths}])")
        ask(process, f"(address := os.open('{ADDRESS}', os.O_RDONLY))")
        ask(process, f"(begun := os.open('{paths[-1]}', os.O_RDONLY))")
        links = "[os.readlink(f'/proc/self/fd/{fd}') for fd in (*polled, address, begun)]"
        before = ask(process, links)
        assert ask(process, "os.read(begun, 1)") == "b'1'"

        def visit(node: int | str, digit: int) -> None:
            migrate(home, process, node)
            for value in (7000 + digit, 80000 + digit):
                write(value)
                assert ask(process, "{int(os.pread(fd, 64, 0)) for fd in polled}") == str({value})
            assert ask(process, "os.pread(address, 64, 0)") == str(home.path_of(ADDRESS).read_bytes())
            assert ask(process, "os.read(begun, 1)") == f"b'{digit}'", "a read goes on in the text that it has begun"
            assert where(home, process) == (0 if node == "home" else node)

        visit(2, 2)
        statfs = "libc.fstatfs(address, found := ctypes.create_string_buffer(120)) or struct.unpack_from('q', found)[0]"
        assert ask(process, statfs) == str(SYSFS_MAGIC)
        assert ask(process, "os.open(f'/proc/self/fd/{address}', os.O_WRONLY)") == "EACCES"
        ask(process, "(child := subprocess.Popen(['cat'], stdin=subprocess.PIPE))")
        visit("home", 3)
        assert ask(process, links) == before
        visit(3, 4)
        ask(process, "child.communicate(), os.dup2(begun, 77), os.close(begun), (begun := 77)")
        visit(2, 5)
        visit("home", 6)
        assert ask(process, links) == before


def test_a_process_comes_home_for_a_notification(home: Node, groups: dict[int, str]) -> None:
    with start(home, *PROGRAM, user="om") as process:
        ask(process, f"os.read(events := os.open('{groups[2]}/cgroup.events', os.O_RDONLY), 64)")
        migrate(home, process, 2)
        assert process.stdin is not None
        process.stdin.write(b"select.select([], [], [events], 60)[2] and os.pread(events, 64, 0).split()[-1]\n")
        home.path_of(f"{groups[2]}/cgroup.freeze").write_text("1")
        assert read_line(process) == "b'1'"
        assert "input waited for it" in why_it_came(home, process)


def test_epoll_takes_the_same_files_as_at_home(home: Node) -> None:
    def answers() -> list[str]:
        new = ["os.open('/tmp/recalled.py', 0)", "os.open('/etc/passwd', 0)", "os.open('/proc/sys/kernel/hostname', 0)"]
        ask(process, f"(watcher := select.epoll()), (fds := [address, os.pipe()[0], {', '.join(new)}])")
        calls = "register(fds[{}])", "modify(fds[{}], select.EPOLLIN)", "unregister(fds[{}])"
        return [ask(process, f"watcher.{call.format(index)}") for index in range(5) for call in calls]

    with start(home, *PROGRAM, user="om") as process:
        ask(process, f"(address := os.open('{ADDRESS}', os.O_RDONLY))")
        expected = answers()
        assert expected == ["None"] * 6 + ["EPERM"] * 6 + ["None"] * 3
        ask(process, "os.close(fds[4])")
        migrate(home, process, 2)
        assert answers() == expected
        assert where(home, process) == 2
        assert ask(process, "watcher.register(os.open('/proc/self/mounts', 0))") == "None"
        assert "it was about to watch the mount table" in why_it_came(home, process)


def test_a_ring_is_refused_with_advice_that_works(home: Node) -> None:
    with start(home, *PROGRAM, user="om") as process:
        assert ask(process, "ring()") == "True"
        refused = home.run(["migrate", str(process.pid), "2"], check=False)
        assert "mosrun --no-io-uring" in refused.stderr
    with start(home, "mosrun", "-L", "--no-io-uring", *PROGRAM, user="om") as process:
        assert ask(process, "ring()") == "ENOSYS"
        migrate(home, process, 2)
        assert ask(process, f"os.execv('{PYTHON}', {list(PROGRAM)})") == "ready"
        assert ask(process, "ring()") == "ENOSYS"
        assert where(home, process) == 2
