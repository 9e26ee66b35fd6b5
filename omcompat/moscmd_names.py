"""Where the public names of the releases are now, below `moscmd`.  omprotocol/alias_finder.py reads these tables."""

MODULES: dict[str, str] = {
    "key": "mosctl.key",
    "mosctl_doctor": "mosctl.doctor",
    "mosctl_extras": "mosctl.extras",
    "mosctl_join": "mosctl.join",
    "mosctl_queries": "mosctl.queries",
    "mosctl_report": "mosctl.report",
    "mosctl_request": "mosctl.request",
    "mosctl_setters": "mosctl.setters",
    "mosctl_switches": "mosctl.switches",
    "processor_speeds": "mosctl.processor_speeds",
}
"""Old module -> present module."""

NAMES: dict[str, dict[str, str]] = {
    "mosctl": {
        name: f"mosctl.command.{name}"
        for name in ("ALIASES", "Invocation", "SUBCOMMANDS", "Subcommand", "main", "parser")
    },
    "mosctl_doctor": {
        "Finding": "PlainFinding",
        "ECHO_S": "mosctl.doctor_trials.ECHO_S",
        "NOBODY": "mosctl.doctor_trials.NOBODY",
    },
    "mosmon_chart": {"View": "ChartOptions"},
    "mtop_text": {"Choice": "TableOptions"},
    "process_places": {"Place": "ProcessPlace"},
    "process_table": {"ProcessTable": "ProcessReader"},
}
"""Old module -> old name -> present name, with its module if that is not the old one's successor."""
