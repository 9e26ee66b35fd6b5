"""The public Python names of every release still exist, and take the arguments that they took."""

import os
import socket
import subprocess
import sys

import msgspec
import pytest

import migrated.registry.table  # noqa: F401  (it imports the messages of every resource kind)
from migrated.wire.framing import message_types, sections_of
from tests.support.mfs_lab import eventually
from tests.support.paths import TESTS
from tests.support.public_names import accepts, breach

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")
# The two releases disagree on the fourth positional field, so only one order can hold. Keywords work for both.
BY_KEYWORD_ONLY = {("0.1.0", "omdiscd.config Config")}


@pytest.mark.parametrize(("release", "least"), [("0.1.0", 5000), ("0.2.0", 5000), ("c3951ee9", 50)])
def test_every_public_name_takes_the_arguments_of_the_release(release, least):
    """If this fails, keep the old name and arguments: see "Released interfaces" in docs/dev/compatibility.md."""
    lines = (TESTS / "samples" / release / "signatures.txt").read_text().splitlines()
    lines = [line.replace("(", "(*,") if (release, line.split(" (")[0]) in BY_KEYWORD_ONLY else line for line in lines]
    assert len(lines) > least
    assert not (breaches := list(filter(None, map(breach, lines)))), "\n".join(breaches)


@pytest.mark.parametrize(
    ("today", "released", "fits"),
    [
        ("(a,b=,c=)", "(a,b)", True),
        ("(a,b)", "(a,*,b)", True),
        ("(x,/)", "(a,/)", True),
        ("(a,x=,*,b=)", "(a,b)", True),
        ("(a,*args,**rest)", "(a,*words,**more)", True),
        ("(a,b,c)", "(a,b)", False),
        ("(a,b)", "(a,b=)", False),
        ("(a,x)", "(a,b)", False),
        ("(b,a)", "(a,b)", False),
        ("(a,x=,b=)", "(a,b=)", False),
        ("(a,*,b)", "(a,b)", False),
        ("(a)", "(a,**more)", False),
        ("async(a)", "(a)", False),
        ("", "()", False),
    ],
)
def test_which_changes_of_a_signature_keep_its_callers_working(today, released, fits):
    assert accepts(today, released) is fits


async def test_names_whose_successors_take_other_arguments(tmp_path):
    from migrated.jail.chain import Chain
    from migrated.jail.guest_limits import GuestLimits
    from migrated.shim_client import ShimOver, ask_shim
    from migrated.survey.patience import until_settled

    with socket.socket(socket.AF_UNIX) as sock:
        Chain(spec=None, sock=sock, tty_fd=None).leave()
        assert sock.fileno() == -1
    (tmp_path / "cgroup.procs").touch()
    limits = GuestLimits([str(tmp_path)], freezer_parent="above")
    limits.join()
    assert (limits.paths, limits.freezer_parent) == ([str(tmp_path)], "above")
    assert (tmp_path / "cgroup.procs").read_text() == "0"
    asked = []
    await until_settled(asked.append, family=[7])
    assert asked == [[7]]
    assert await ask_shim(tmp_path, {}, None) is None
    assert ShimOver(7).code == "busy"


def test_the_fingerprints_of_the_first_releases_follow_a_tree(tmp_path):
    from migrated.mfs.dfsa.identical import IdenticalSpec, fingerprints, identical

    top = str(tmp_path / "tree")
    for directory in (top, tmp_path / "mfs"):
        os.mkdir(directory)
    command = [sys.executable, "-c", "from migrated.mfs.dfsa import identical; identical.main()"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as helper:
        try:
            helper.stdin.write(msgspec.json.encode(IdenticalSpec((top,), str(tmp_path))))
            helper.stdin.close()
            eventually(lambda: top in fingerprints(tmp_path), "the fingerprint")
            before = fingerprints(tmp_path)
            assert identical(before, before) == [top]
            os.mkdir(f"{top}/new")
            eventually(lambda: not identical(before, fingerprints(tmp_path)), "its withdrawal")
        finally:
            helper.kill()


def test_a_renamed_argument_keeps_its_old_keyword():
    from migrated.mfs.server.inotify_backlog import InotifyBacklog
    from migrated.probe.relatives import only_waits_for

    with pytest.warns(DeprecationWarning, match="family of only_waits_for is now pids"):
        assert only_waits_for(os.getpid(), family=[]) is False
    assert not InotifyBacklog.take(family=[]).descriptors


@pytest.mark.parametrize("release", ["0.2.0", "c3951ee9"])
def test_every_shim_message_of_a_release_keeps_its_tag_and_fields(release):
    today = {
        kind.__struct_config__.tag: {
            name for part in (kind, *sections_of(kind)) for name in part.__struct_encode_fields__
        }
        for kind in message_types()
    }
    for tag, *fields in map(str.split, (TESTS / "samples" / release / "shim-messages.txt").read_text().splitlines()):
        assert set(fields) <= today[tag], tag
