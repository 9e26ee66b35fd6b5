"""The ranges of ids that home gives to jails.  Each case runs in a PID namespace of its own."""

import subprocess
import sys
from pathlib import Path

import pytest

PRELUDE = """
import os, signal, sys
from pathlib import Path
from migrated.inplace import id_claims
from migrated.inplace.restore_threads import next_id

counter = [1000, 32768]
id_claims.read_counter = lambda: tuple(counter)
claim, other = (id_claims.IdClaim(Path(sys.argv[1])) for _ in range(2))

def start_at_home(pid):
    with next_id(pid):
        assert (os.fork() or signal.pause()) == pid
"""
CASES = {
    "trees get different ranges until all are claimed, and then share": """
claims = [id_claims.IdClaim(Path(sys.argv[1])) for _ in range(200)]
ranges = [one.begin(128) for one in claims]
assert len(set(ranges[:180])) == 180 and all(len(one) == 128 for one in ranges)
assert all(one.start > 1000 + 8192 or one.stop <= 1000 for one in ranges)
""",
    "a thousand compilations get ranges of their own": """
import resource
resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
claims = [id_claims.IdClaim(Path(sys.argv[1])) for _ in range(1000)]
wide = claim.begin(128)
ids = [number for one in claims for number in one.begin(id_claims.FEW_IDS)]
assert len({*ids, *wide}) == 1000 * id_claims.FEW_IDS + 128
""",
    "a jail goes on while the next ids are free": """
start = claim.begin(256).start
assert not any(claim.follow(start + used, []) for used in (-1, 10, 300, 1000))
""",
    "a jail is sent past a process at home": """
assert not claim.follow(20000, [])
start_at_home(20100)
assert 20100 < claim.follow(20000, []).start < 20300
""",
    "a group without its leader counts": """
start_at_home(20010), start_at_home(400)
os.setpgid(20010, 20010), os.setpgid(400, 20010), os.kill(20010, signal.SIGKILL), os.waitpid(20010, 0)
assert claim.follow(20000, []).start > 20010
""",
    "a jail is sent away from the counter at home": """
assert not claim.follow(20000, [])
counter[0] = 15000
assert claim.follow(20000, []).start > 15000 + 8192
""",
    "a jail stays below the limit at home": """
assert claim.follow(32760, []).stop <= 32768
counter[1] = 1 << 22
assert not claim.follow(32760, [])
""",
    "a living id stays claimed, and the others do not": """
assert not claim.follow(20000, [15010, 11000])
assert other.follow(15000, []).start > 15010
assert not claim.follow(20000, [11000]) and not other.follow(15000, [])
claim.close()
assert not other.follow(20000, [])
""",
}


@pytest.mark.root
@pytest.mark.parametrize("case", CASES)
def test_the_ids_of_a_jail_are_free_at_home(case: str, tmp_path: Path) -> None:
    program = [sys.executable, "-c", PRELUDE + CASES[case], tmp_path]
    subprocess.run(["unshare", "--pid", "--kill-child", *program], check=True, timeout=60)
