"""The command-line tools. They talk to the daemon only through its control socket."""

from omprotocol.alias_finder import AliasFinder

AliasFinder("moscmd").install()
