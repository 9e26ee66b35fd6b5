"""The Python interpreter for programs that tests start as another user.

That user may be unable to read the virtualenv or the test files, for example in a checkout below /root. So pass the
program with -c and use only the standard library.
"""

import sys
from pathlib import Path

_SYSTEM = Path("/usr/bin/python3")
PYTHON = str(_SYSTEM) if _SYSTEM.exists() else sys.executable
