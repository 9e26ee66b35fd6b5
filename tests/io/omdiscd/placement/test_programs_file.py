"""What a node knows before it has learned anything."""

from balancer.starts.lifetimes import Executable
from omdiscd.placement import programs_file


def test_a_new_node_knows_the_installed_compilers_by_their_real_files(tmp_path, monkeypatch):
    (found := tmp_path / "bin").mkdir()
    for name in ("gcc", "javac", "java"):
        (tmp_path / name).touch(0o755)
        (found / name).symlink_to(tmp_path / name)
    monkeypatch.setattr(programs_file, "_SEARCHED", str(found))
    assert programs_file.load_programs(tmp_path) == [Executable(str(tmp_path / name)) for name in ("gcc", "javac")]


def test_a_proxy_that_is_also_a_build_tool_is_not_taken_for_a_compiler(tmp_path, monkeypatch):
    for name, other in ("rustc", "cargo"), ("g++", "x86_64-linux-gnu-g++"):
        (tmp_path / name).touch(0o755)
        (tmp_path / other).hardlink_to(tmp_path / name)
    monkeypatch.setattr(programs_file, "_SEARCHED", str(tmp_path))
    assert programs_file.load_programs(tmp_path) == [Executable(str(tmp_path / "g++"))]
