"""The interface between the moves and the kinds of resource.  docs/dev/adding-a-resource.md explains its use.

A kind has up to four classes: a `Check`, a `HomeSide`, a `ReturnSide` and a `GuestSide`.  Every method is a hook that
does nothing by default.  The moves call each hook on all kinds, in the order of `migrated.registry.table`.  Unless it
says otherwise, a hook may raise MosixError or OSError, and the process then stays where it is.
"""
