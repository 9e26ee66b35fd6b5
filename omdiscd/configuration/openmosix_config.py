"""The configuration file of the original openMosix, /etc/openmosix/openmosix.config.

Reads its variables without running it as a shell script. They are applied at every start, as the
original start script did; the native file is openmosix.toml.
"""

import re
from dataclasses import dataclass, field
from pathlib import Path

from omdiscd.configuration.config import INTERFACES_MAX
from omdiscd.core.admin import AdminSettings, change
from omprotocol.errors import EXIT_FAILED, MosixError
from omprotocol.static_map import MAX_NODE
from omprotocol.text_files import UNDECODABLE, place, read_text, suggestion

FILE_NAME = "openmosix.config"
VARIABLES = (
    "AUTODISC", "AUTODISCIF", "MYOMID", "MOSGATES", "NODESPEED", "OVERHEADS", "MFSCOSTS", "MIGRATE", "BLOCK", "MFS",
)  # fmt: skip
LINES_MAX = 1000
"""Without comments and empty lines."""
_WITHOUT_EFFECT = ("OVERHEADS", "MFSCOSTS")
_LINE = re.compile(r"""\s*(?:export\s+)?(\w+)=("[^"$`\\]*"|'[^']*'|[^\s"'$`\\;#]*)\s*(?:;\s*)?(?:#.*)?""")
_YES_NO = {"yes": True, "no": False, "1": True, "0": False}


@dataclass(frozen=True)
class OpenmosixConfig:
    """The variables that are set and valid, by name; `settings` are those that are settings of the node.

    `warnings` name every line that is ignored or has no effect.
    """

    variables: dict[str, str] = field(default_factory=dict)
    settings: dict[str, object] = field(default_factory=dict)
    warnings: tuple[str, ...] = field(default=(), compare=False)
    places: dict[str, str] = field(default_factory=dict, compare=False)
    """File and line of each variable, as the start of a message."""

    @property
    def interfaces(self) -> tuple[str, ...]:
        """AUTODISCIF: the interfaces to discover nodes on; empty when unset."""
        return _interfaces(self.variables.get("AUTODISCIF", ""))

    @property
    def wants_discovery(self) -> bool:
        """AUTODISC: discovery even where there is a map."""
        return _YES_NO.get(self.variables.get("AUTODISC", "0").lower(), False)

    @property
    def own_node(self) -> int | None:
        """MYOMID: this node's number in the map; None when unset."""
        text = self.variables.get("MYOMID", "")
        return int(text) if text else None


def read_openmosix_config(path: Path) -> OpenmosixConfig:
    """Read the file; nothing is set when there is none. Raises MosixError `bad-config` if it cannot be read. Blocks."""
    try:
        return parse_openmosix_config(read_text(path, "bad-config"), str(path))
    except FileNotFoundError:
        return OpenmosixConfig()
    except OSError as error:
        raise MosixError("bad-config", f"{path}: cannot be read: {error.strerror}", EXIT_FAILED) from None


def parse_openmosix_config(text: str, name: str = FILE_NAME) -> OpenmosixConfig:
    """Read the variables. A line that is wrong is ignored, with a warning. Raises MosixError `bad-config`."""
    variables: dict[str, str] = {}
    places: dict[str, str] = {}
    warnings: list[str] = []
    assignments = 0
    for number, line in enumerate(text.split("\n"), 1):
        if not line.strip() or line.lstrip().startswith("#"):
            continue
        where = place(name, number)
        if (assignments := assignments + 1) > LINES_MAX:
            raise MosixError("bad-config", f"{where}more than {LINES_MAX} lines are not comments", EXIT_FAILED)
        try:
            variable, value = _assignment(line)
        except (ValueError, MosixError) as error:
            warnings.append(f"{where}{line.strip()[:80]!r} is ignored: {error}")
            continue
        variables[variable], places[variable] = value, where
        if value and variable in _WITHOUT_EFFECT:
            warnings.append(f"{where}{variable} has no effect: the balancer measures what a move costs")
    settings = {key: one for variable, value in variables.items() for key, one in _settings_of(variable, value).items()}
    return OpenmosixConfig(variables, settings, tuple(warnings), places)


def apply_to(settings: AdminSettings, config: OpenmosixConfig) -> AdminSettings:
    """Return `settings` overridden by the values from the file."""
    for name, value in config.settings.items():
        settings = change(settings, name, value).settings
    return settings


def _assignment(line: str) -> tuple[str, str]:
    """Variable and value of a line. Raises ValueError or MosixError with the reason if it is not valid."""
    found = _LINE.fullmatch(line)
    if found is None:
        raise ValueError("expected NAME=value: no blanks around =, quotes around a value with blanks, no shell code")
    variable, value = found[1], found[2].strip("\"'").strip()
    if variable not in VARIABLES:
        raise ValueError(f"unknown variable; {suggestion(variable, VARIABLES)}")
    if UNDECODABLE in value:
        raise ValueError("the value is not UTF-8")
    _settings_of(variable, value)
    return variable, value


def _settings_of(variable: str, value: str) -> dict[str, object]:
    """Check a value, and return the settings of the node that it stands for, if any."""
    if not value:
        return {}
    wanted: dict[str, object] = {}
    match variable:
        case "AUTODISC":
            _yes(value)
        case "AUTODISCIF" if len(_interfaces(value)) > INTERFACES_MAX:
            raise ValueError(f"at most {INTERFACES_MAX} interfaces are possible")
        case "MYOMID" if not 1 <= _number(value) <= MAX_NODE:
            raise ValueError(f"a node number is 1 to {MAX_NODE}")
        case "MIGRATE":
            wanted = {"lstay": not _yes(value)}
        case "BLOCK":
            wanted = {"block": _yes(value)}
        case "MFS":
            wanted = {"nomfs": not _yes(value)}
        case "NODESPEED":
            wanted = {"speed": _number(value)}
        case "MOSGATES":
            wanted = {"gateways": _number(value)}
        case "OVERHEADS":
            wanted = {"overheads": [_number(word) for word in value.split()]}
        case "MFSCOSTS":
            wanted = {"mfscosts": [_number(word) for word in value.split()]}
    for name, checked in wanted.items():
        change(AdminSettings(), name, checked)
    return wanted


def _interfaces(value: str) -> tuple[str, ...]:
    return tuple(dict.fromkeys(value.replace(",", " ").split()))


def _number(value: str) -> int:
    if not re.fullmatch(r"[0-9]{1,12}", value):
        raise ValueError("expected a whole number")
    return int(value)


def _yes(value: str) -> bool:
    if value.lower() not in _YES_NO:
        raise ValueError("expected yes or no (or 1 or 0)")
    return _YES_NO[value.lower()]
