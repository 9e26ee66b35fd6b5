"""How much memory this machine has left.  The daemon, the shims and the commands all ask here."""

from pathlib import Path


def memory_bytes(proc: Path = Path("/proc")) -> tuple[int, int, int]:
    """Return (available, free, total) memory in bytes. Available memory includes reclaimable caches. Raises OSError."""
    values: dict[str, int] = {}
    with open(f"{proc}/meminfo", "rb", buffering=0) as file:
        lines = file.read(512).decode().splitlines()
    for line in lines[:3]:
        name, _, rest = line.partition(":")
        values[name] = int(rest.split()[0]) * 1024
    free, total = values.get("MemFree", 0), values.get("MemTotal", 0)
    return min(values.get("MemAvailable", free) + _zfs_cache_bytes(proc), total), free, total


def _zfs_cache_bytes(proc: Path) -> int:
    """What ZFS gives back under pressure.  Its cache is not part of the page cache, so MemAvailable omits it."""
    try:
        with open(f"{proc}/spl/kstat/zfs/arcstats", encoding="ascii") as file:
            sizes = {line.split()[0]: int(line.split()[2]) for line in file if line.startswith(("size ", "c_min "))}
    except FileNotFoundError, PermissionError:
        return 0
    return max(0, sizes.get("size", 0) - sizes.get("c_min", 0))
