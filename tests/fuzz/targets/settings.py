"""openmosix.toml with all its sections, and the original's openmosix.config. The file is a memfd."""

from pathlib import Path

from omdiscd.configuration.config import Hpc, load_config, section
from omdiscd.configuration.openmosix_config import apply_to, read_openmosix_config
from omdiscd.configuration.sections import BalancingForm, FilesForm, MigrationForm
from omdiscd.core.admin import AdminSettings
from omprotocol import linux_calls
from omprotocol.errors import MosixError

_SECTIONS = {"balancing": BalancingForm, "migration": MigrationForm, "mfs": FilesForm, "hpc": Hpc}
SEEDS = [
    b'[network]\ninterfaces = ["eth1"]\naddress = "10.0.0.1"\ngroup = "239.1.1.1"\nseeds = ["a.b"]\nlabel = "x"\n',
    b'membership.period_s = 0.5\ntimeouts = {scale = 2}\n[steering]\nfrom_other_nodes = "users"\n',
    b"[hpc]\nenabled = true\n",
    b'[balancing]\npolicy = "ours"\ninclude_users = ["om", 7]\nowner_load = 1e0\nplace_at_exec = "all"\n',
    b"[migration]\nfirst_port = 0x1000\nwaive_cpu_features = [\"avx\"]\n[mfs]\nidentical = ['/usr']\n",
    b'AUTODISC=1\nexport AUTODISCIF="eth0 eth1" # two\nMYOMID=3\nNODESPEED=100\nMFSCOSTS="1 2 3 4 5 6"\nMFS=no\n',
]


def _is_original(path: Path) -> bool:
    try:
        original = read_openmosix_config(path)
    except MosixError:
        return False
    apply_to(AdminSettings(), original)
    assert original.own_node is None or original.own_node > 0
    return not any("is ignored" in warning for warning in original.warnings)


def _is_toml(path: Path) -> bool:
    try:
        config = load_config(path)
        for name, form in _SECTIONS.items():
            section(getattr(config, name), form, path, name)
    except MosixError:
        return False
    return True


def run(data: bytes) -> bool:
    with open(linux_calls.memfd_create("settings"), "wb", buffering=0) as file:
        file.write(data)
        path = Path(f"/proc/self/fd/{file.fileno()}")
        return _is_original(path) | _is_toml(path)
