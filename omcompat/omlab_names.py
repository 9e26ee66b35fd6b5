"""Where the public names of the releases are now, below `omlab`.  omprotocol/alias_finder.py reads this table."""

NAMES: dict[str, dict[str, str]] = {
    "demo_view": {"Job": "DemoJob", "View": "DemoView"},
    "state": {"Process": "LabProcess"},
}
"""Old module -> old name -> present name, with its module if that is not the old one's successor."""
