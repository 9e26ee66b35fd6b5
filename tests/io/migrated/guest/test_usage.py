"""What a host reports of a body."""

import subprocess
import sys
from pathlib import Path

from migrated.guest.usage import usage_of

CROWDED_THREADS = """
import hashlib, os, threading
os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
done = threading.Barrier(4)
def work():
    hashlib.pbkdf2_hmac("sha256", b"", b"", 100_000)
    done.wait()
    threading.Event().wait()
for _ in range(3):
    threading.Thread(target=work, daemon=True).start()
done.wait()
input("done\\n")
"""


def test_the_run_delay_is_that_of_all_threads() -> None:
    with subprocess.Popen(
        [sys.executable, "-c", CROWDED_THREADS], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as job:
        job.stdout.readline()
        delays_ns = [int(path.read_text().split()[1]) for path in Path(f"/proc/{job.pid}/task").glob("*/schedstat")]
        assert usage_of(job.pid, {}).run_delay_s >= 0.999e-9 * sum(delays_ns) > 1e-9 * delays_ns[0]
        job.communicate(b"\n")
