"""Restarts a checkpoint.  Only `starter` and `id_server` run as root, and they get nothing but numbers."""
