"""Records can be read from several threads."""

import subprocess
import sys
from pathlib import Path

# msgspec evaluates the annotations at the first use of a type. One of them makes another thread read meanwhile.
TWO_READERS = """
import sys, threading, msgspec
from pathlib import Path
from migrated.linux.records import read_record

def read():
    print(read_record(Path(sys.argv[1]), Outer, 1).inner.number)

def int_after_another_read():
    if other.ident is None:
        other.start()
        other.join(1)
    return int

class Inner(msgspec.Struct):
    number: "int_after_another_read()"

class Outer(msgspec.Struct):
    version: int
    inner: Inner

other = threading.Thread(target=read)
read()
other.join()
"""


def test_a_second_thread_may_read_during_the_first_read_of_a_type(tmp_path: Path) -> None:
    (record := tmp_path / "record.json").write_text('{"version": 1, "inner": {"number": 7}}')
    done = subprocess.run([sys.executable, "-c", TWO_READERS, record], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout.count("7"), done.stderr) == (0, 2, "")
