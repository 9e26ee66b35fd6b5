"""The version of openMosix, as `setup/version.py` has stored it during the build or `make setup`."""

import os

try:
    with open(os.path.join(os.path.dirname(__file__), "VERSION"), encoding="utf-8") as _file:
        VERSION = _file.read().strip()
except FileNotFoundError:  # a checkout that has not been set up
    VERSION = "unknown"
