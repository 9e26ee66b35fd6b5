"""Every control verb answers with the fields and types that docs/user/control.md gives."""

import json
import sys
from types import UnionType
from typing import Annotated, Any, get_args, get_origin

import msgspec
import pytest

from omlab.node import Node
from omlab.process import PIPE
from omprotocol.control import request
from omprotocol.paths import Paths
from tests.support.clusters import own_cluster
from tests.support.paths import CHECKOUT

sys.path.insert(0, str(CHECKOUT / "packaging"))

from control_reference import declared_forms, fields_of, is_record

pytestmark = pytest.mark.criu
FORMS = declared_forms()
SAMPLE = CHECKOUT / "tests/samples/checkpoints/version-1"
FOLLOW = """
import json, omprotocol.control
print(json.dumps({verb: omprotocol.control.request(verb) for verb in ("follow.begin", "follow.end")}))
"""
"""These verbs are about their caller, which must therefore run in the node."""
CHECKPOINTS = """
import json, os, socket, subprocess, sys, threading
from migrated.checkpoint.file.frames import read_frames
from migrated.checkpoint.saving.handshake import STORED
from omprotocol.control import request
null = subprocess.DEVNULL
job = subprocess.Popen(["sleep", "600"], stdin=null, stdout=null, stderr=null)
(ours, theirs), (line, keepers) = socket.socketpair(), socket.socketpair(type=socket.SOCK_SEQPACKET)
threading.Thread(target=lambda: list(read_frames(ours.makefile("rb"))) and ours.send(STORED), daemon=True).start()
results = {verb: request(verb, {"pid": job.pid}) for verb in ("checkpoint.surroundings", "checkpoint.traits")}
saved = request("checkpoint", {"pid": job.pid, "fd": theirs.fileno(), "then": "exit"})
socket.send_fds(line, [b"f"], [os.open(sys.argv[1], os.O_RDONLY)])
started = request("restart", {"fd": keepers.fileno()})
results |= {"checkpoint": saved, "restart": started}
note = {"path": "/tmp/saved", "pid": job.pid, "command": "sleep", "every_s": 1}
for verb in ("checkpoint.note", "checkpoint.list", "checkpoint.forget"):
    results[verb] = request(verb, note)
print(json.dumps(results))
"""


def assert_fields(value: Any, kind: Any) -> None:
    """No object in `value` lacks a required field or has an undeclared one."""
    parts = get_args(kind)
    if get_origin(kind) is Annotated:
        assert_fields(value, parts[0])
    elif is_record(kind):
        fields = fields_of(kind)
        assert {name for name, (_, is_required, _) in fields.items() if is_required} <= value.keys() <= fields.keys(), (
            kind
        )
        for name, inner in value.items():
            assert_fields(inner, fields[name][0])
    elif get_origin(kind) in (list, dict):
        for inner in value.values() if isinstance(value, dict) else value:
            assert_fields(inner, parts[-1])


def test_every_verb_answers_as_declared(run_label: str) -> None:
    called = set()

    def call(node: Node, verb: str, /, **args: Any) -> Any:
        form = FORMS[verb]
        assert {name for name, one in form.arguments.items() if one.is_required} <= args.keys() <= form.arguments.keys()
        result = request(verb, args, paths=Paths(run_dir=node.path_of("/run/openmosix")))
        return check(verb, result)

    def check(verb: str, result: Any) -> Any:
        kind = FORMS[verb].result
        if isinstance(kind, UnionType):
            (kind,) = (one for one in get_args(kind) if result.keys() <= fields_of(one).keys())
        msgspec.convert(result, kind, str_keys=True)
        assert_fields(result, kind)
        called.add(verb)
        return result

    with own_cluster(2, f"{run_label}-verbs") as cluster:
        home, host = cluster.nodes.values()
        for node in home, host:
            node.wait_for(lambda node=node: len(call(node, "showmap")["entries"]) == 2, "two nodes in the map")
            call(node, "admin.set", name="stay", value=True)
        with home.popen(["sh", "-c", "read line; exec sleep 600"], user="om", stdin=PIPE) as job:
            pid = job.pid
            call(home, "process.set", pid=pid, set={"mignodes": [2]})
            call(home, "process.place", pid=pid, to=2)
            job.stdin.write(b"\n")
            job.stdin.flush()
            assert call(home, "process.placed", pid=pid) == {"why_not": ""}
            for node in home, host:
                for verb in "away", "guests", "moves", "report", "status", "showmap":
                    call(node, verb)
                call(node, "process.list", cantmove=True)
            for verb in "where", "cantmove", "explain", "process.get", "migrate-cancel":
                call(home, verb, pid=pid)
            call(home, "migrate", pid=pid, to=2)
            call(home, "migrate", pid=pid, to="home")
            call(home, "migrate", pid=pid, to=2)
            call(home, "recover", pid=pid)
            call(home, "migrate", pid=pid, to=2)
            (guest,) = call(host, "process.table", guests="only")["rows"]
            call(host, "guest.send", pid=guest["pid"], start=guest["start"], to="home")
            home.wait_for(lambda: not call(home, "away")["away"], "the return of the job")
            (row,) = call(host, "node.ask", node=1, verb="process.table", args={"pid": pid})["rows"]
            call(home, "process.renice", pid=pid, start=row["start"], value=5)
            call(home, "process.signal", pid=pid, start=row["start"], name="SIGKILL")
        for program in FOLLOW, CHECKPOINTS:
            for verb, result in json.loads(home.run([sys.executable, "-c", program, str(SAMPLE)]).stdout).items():
                check(verb, result)
        call(home, "admin.decay", interval=2, slow=975, fast=926)
        call(home, "placement.expect", programs=["/opt/gcc/bin/gcc", "not a path"])
        call(home, "placement.pool", pid=1, workers=8)
        call(home, "node.find", name=call(home, "node.whois", node=2)["address"])
        for verb in sorted(FORMS.keys() - called, reverse=True):
            if not any(one.is_required for one in FORMS[verb].arguments.values()):
                call(home, verb)
        address = call(home, "node.whois", node=2)["address"]
        old_boot_id = call(home, "cluster.remove", nodes=["2"])["boot_id"]
        home.wait_for(lambda: call(home, "status")["boot_id"] != old_boot_id, "the restart")
        assert call(home, "cluster.leave", keep_members=True)["left"] == []
        host.wait_for(lambda: not call(host, "guests")["guests"], "the end of the guests")
        call(host, "cluster.join", token=call(home, "cluster.invite", valid_s=60)["token"])
        assert call(home, "admin.lend", is_on=False)["already"]
        call(home, "cluster.seed", address=address)
    assert called == FORMS.keys()
