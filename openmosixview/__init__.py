"""The web interface of the cluster: an unprivileged server that reaches the daemon only through its control socket."""
