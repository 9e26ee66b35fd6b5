"""The command-line tools. They talk to the daemon only through its control socket."""

from moscmd import aliases
from omprotocol.alias_finder import AliasFinder

AliasFinder("moscmd", aliases).install()
