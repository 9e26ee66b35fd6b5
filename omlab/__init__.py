"""A cluster of virtual nodes on one machine, for experiments and tests."""

from omprotocol.alias_finder import AliasFinder

AliasFinder("omlab").install()
