"""The environment variables that `mosrun` sets for a job, by which the daemon and its shims know its descendants.

If a job forks and exits at once, as daemons do, its children are reparented, but they keep its environment.
"""

JOB_VARIABLE = "OPENMOSIX_JOB"
"""Its value is the PID of the job, in decimal."""
NO_RECOVERY_VARIABLE = "OPENMOSIX_NO_RECOVERY"
"""Set to 1 by `mosrun --no-recovery`.  A process that has it gets no recovery points, and its output is never held."""
INEXACT_RECOVERY_VARIABLE = "OPENMOSIX_INEXACT_RECOVERY"
"""Set to 1 by `mosrun --inexact-recovery`.  A process that has it is recovered even if that is not exact."""
WIDE_VARIABLE = "OPENMOSIX_WIDE"
"""Set by `mosrun --wide` to the result of `mosctl nproc`, the cluster's processors and home's, separated by commas."""
CHECKPOINTED_VARIABLE = "OPENMOSIX_CHECKPOINTED"
"""Set to 1 by `mosrun --checkpoint`.  A hangup stops such a job for a save, so its host passes the hangup on late."""
CHECKPOINT_ID_VARIABLE = "OPENMOSIX_CHECKPOINT_ID"
"""Set to a random word by `mosrun --checkpoint`.  A save finds the processes that the job has detached by it."""
