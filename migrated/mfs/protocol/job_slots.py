"""The size of the tables in shared memory that have an entry for each running job of a connection."""

from typing import Final

JOB_SLOTS: Final = 4096
"""A job's entry is `job % JOB_SLOTS`.  Home gives no two running jobs the same one, so home and host must agree
on this value."""
