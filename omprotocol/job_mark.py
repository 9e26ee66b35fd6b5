"""The environment variable that `mosrun` sets for a job, by which the daemon recognises the job's descendants.

If a job forks and exits at once, as daemons do, its children are reparented, but they keep its environment.
"""

JOB_VARIABLE = "OPENMOSIX_JOB"
"""Its value is the PID of the job, in decimal."""
