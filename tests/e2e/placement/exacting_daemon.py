"""An omdiscd that judges a worker by its cost and gain however small both are, as they are on a starved machine."""

import sys

from balancer import pool_workers
from omdiscd.main import main

if __name__ == "__main__":
    pool_workers.LEAST_COST = 0.0
    sys.exit(main())
