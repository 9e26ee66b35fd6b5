"""The interface between the moves and the kinds of resource.  docs/dev/adding-a-resource.md explains its use.

For a moved job, a kind has up to five classes: a `Check`, a `HomeSide`, a `ReturnSide`, a `GuestSide` and a
`DaemonSide`.  For a placed job it has a `PlacerSide` at home, and on the host the sides that its `PlacedSetUp` creates.
Every method is a hook that does nothing by default.  The moves call each hook on all kinds, in the order of
`migrated.registry.table`.  Unless it says otherwise, a hook may raise MosixError or OSError, and the process then stays
where it is.
"""
