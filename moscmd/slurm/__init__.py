"""A Slurm of one node that is as large as the cluster: its configuration, and the updates of its size."""
