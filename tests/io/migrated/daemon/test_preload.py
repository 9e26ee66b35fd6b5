"""What the zygote prepares for its shims."""

import subprocess
import sys

IN_A_JAIL = """
import collections, pathlib, traceback
from migrated.daemon import zygote
from migrated.jail.rootfs import disable_imports

zygote.warm_up()
disable_imports()
assert list(pathlib.Path("/proc/self").glob("statu*")) == [pathlib.Path("/proc/self/status")]
assert collections.Counter("abb").most_common(1) == [("b", 2)]
try:
    1 / 0
except ZeroDivisionError:
    print(traceback.format_exc().splitlines()[-1])
"""


def test_the_standard_library_needs_no_further_module_in_a_jail():
    done = subprocess.run([sys.executable, "-c", IN_A_JAIL], capture_output=True, text=True, timeout=100)
    assert (done.stderr, done.stdout) == ("", "ZeroDivisionError: division by zero\n")
