# Workers that live for seconds, capture their output in removed files, and start programs.
cat >test_sums.py <<'END'
import sqlite3, subprocess
from pathlib import Path
import pytest

@pytest.mark.parametrize("number", range(24))
def test_a_sum(number, tmp_path, capfd):
    total = sum(value * value % (number + 7) for value in range(4_000_000))
    with sqlite3.connect(tmp_path / "sums.db") as database:
        database.execute("create table sums as select ? as total", [total])
    subprocess.run(["echo", str(total)], check=True)
    assert capfd.readouterr().out == f"{total}\n"
    Path(f"out/{number}").write_text(str(database.execute("select * from sums").fetchall()))
END
python3 -m pytest -n 4 -rA | tee log
grep ^PASSED log | sort >out/passed
