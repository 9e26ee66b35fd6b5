"""`python -m moscmd.mosctl`, which the scripts that were written for Slurm call."""

import sys

from moscmd.mosctl.command import main

if __name__ == "__main__":
    sys.exit(main())
