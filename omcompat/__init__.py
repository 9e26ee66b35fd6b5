"""The Python names of earlier releases, and the retired code that only they keep alive.

No other package imports this one.  `omprotocol.alias_finder` reads the tables in `PACKAGE_names`, and loads the other
modules only when an old name is used.
"""
