"""`mosctl config show`: the values in force, and their origins."""

from pathlib import Path

from omdiscd.admin.config_verbs import ConfigVerbs
from omdiscd.admin.service import AdminService
from omdiscd.configuration.config import Config, load_config
from omdiscd.control.registry import Caller
from omprotocol.paths import Paths
from tests.support.fake_cluster import FakeCluster, FakeMigration


async def test_every_section_is_shown_with_its_defaults(tmp_path: Path) -> None:
    paths = Paths(etc_dir=tmp_path)
    paths.config_file.parent.mkdir(exist_ok=True)
    paths.config_file.write_text("[migration]\naccept_root = false\n")
    service = AdminService(tmp_path, FakeCluster(), FakeMigration(), speed=1)
    answer = await ConfigVerbs(load_config(paths.config_file), paths, service).get(Caller(0, 0, 1), {})
    shown = {entry["key"]: (entry["value"], entry["origin"]) for entry in answer["values"]}
    assert {key.partition(".")[0] for key in shown} == {*Config.__struct_fields__, "admin"}
    assert shown["migration.accept_root"] == ("false", str(paths.config_file))
    assert shown["migration.carry_cpu_time"] == shown["hpc.enabled"] == ("true", "default")
