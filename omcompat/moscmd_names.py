"""Where the public names of the releases are now, below `moscmd`.  omprotocol/alias_finder.py reads this table."""

NAMES: dict[str, dict[str, str]] = {
    "mosctl_doctor": {"Finding": "PlainFinding", "ECHO_S": "doctor_trials.ECHO_S", "NOBODY": "doctor_trials.NOBODY"},
    "mosmon_chart": {"View": "ChartOptions"},
    "mtop_text": {"Choice": "TableOptions"},
    "process_places": {"Place": "ProcessPlace"},
    "process_table": {"ProcessTable": "ProcessReader"},
}
"""Old module -> old name -> present name, with its module if that is not the old one's successor."""
