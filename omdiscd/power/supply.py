"""Tells whether the machine runs on its battery.  Source: Documentation/ABI/testing/sysfs-class-power."""

from pathlib import Path

from omdiscd.balancing.cgroups import read_file


def is_on_battery(root: Path) -> bool:
    """Whether a battery of the machine discharges, and no charger is connected.  `root` contains sys/.  Blocks.

    The battery of a device, such as a wireless mouse, does not count.
    """
    supplies = [one for one in root.glob("sys/class/power_supply/*") if read_file(one, "scope") != "Device"]
    batteries = [one for one in supplies if read_file(one, "type") in ("Battery", "UPS")]
    has_charger = any(read_file(one, "online") not in ("", "0") for one in supplies if one not in batteries)
    return not has_charger and any(read_file(one, "status") == "Discharging" for one in batteries)
