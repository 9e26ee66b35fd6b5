"""Run at the start of every Python below `mosrun --wide`, so Python 2 must be able to parse it.

It takes its directory out of `sys.path`, and then imports the sitecustomize that it has hidden, if there is one.
"""

import os
import sys

if __name__ == "sitecustomize":
    if sys.hexversion >= 0x03070000 and hasattr(sys, "_getframe") and os.environ.get("OPENMOSIX_WIDE"):
        __import__("openmosix_wide").install(os.environ["OPENMOSIX_WIDE"])
    while os.path.dirname(__file__) in sys.path:  # a comprehension is a call, which coverage.py would record
        sys.path.remove(os.path.dirname(__file__))
    _own = sys.modules.pop(__name__)
    try:
        __import__(__name__)
    except ImportError as error:
        if __name__ not in str(error):
            raise
    finally:
        sys.modules.setdefault(__name__, _own)
