"""Where the released names of `openmosixview` are now.  omprotocol/alias_finder.py reads this table."""

NAMES: dict[str, dict[str, str]] = {
    "collector.sampler": {"Sampler": "HistorySampler"},
    "moves": {"Ended": "OnMoveEnded"},
    "runs": {"Run": "StartedRun", "Runs": "StartedRuns"},
    "user": {"User": "ViewUser"},
    "view": {"View": "ViewState"},
}
"""Old module -> old name -> present name, with its module if that is not the old one's successor."""
