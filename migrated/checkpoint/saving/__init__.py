"""Makes a checkpoint.  The home shim reads the job, as root, and `writer` stores it, as the user."""
