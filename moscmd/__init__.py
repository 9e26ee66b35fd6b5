"""The command-line tools. They talk to the daemon only through its control socket."""
