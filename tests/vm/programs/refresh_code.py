"""Make the installed Python code and units those of the checkout, and restart the daemon if any differed."""

import py_compile
import subprocess
from pathlib import Path

CHECKOUT = Path("/mnt")
(SITE,) = Path("/usr/lib/openmosix/venv/lib").glob("python3*/site-packages")
UNITS = Path("/lib/systemd/system")

packages = [init.parent for init in CHECKOUT.glob("*/__init__.py") if (SITE / init.parent.name).is_dir()]
copies = {file: SITE / file.relative_to(CHECKOUT) for package in packages for file in package.rglob("*.py")}
copies |= {unit: UNITS / unit.name for kind in ("service", "slice") for unit in CHECKOUT.glob(f"init.d/*.{kind}")}
DROP_IN = "openmosix-checkpoints.conf"
pairs = [*copies.items()]
pairs += [
    (CHECKOUT / "init.d" / DROP_IN, UNITS / f"{unit}.d" / DROP_IN) for unit in ("session-.scope", "user@.service")
]

changed = False
for source, target in pairs:
    content = source.read_bytes()
    if not target.exists() or target.read_bytes() != content:
        changed = True
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_bytes(content)
        if target.suffix == ".py":
            py_compile.compile(str(target), doraise=True)
if changed:
    subprocess.run(["systemctl", "daemon-reload"], check=True)
    subprocess.run(["systemctl", "restart", "omdiscd"], check=True)
