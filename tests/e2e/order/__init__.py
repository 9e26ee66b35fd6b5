"""Litmus tests for the rule of order (docs/dev/order.md).

Two players take turns. In its turn, a player looks at what the other has just changed, changes something itself, and
passes the turn. A *cell* of the table is one way to pass the turn, one thing to look at, one pair of players and one
file system.

* `program/`: the players, with the tables `CHANNELS` and `LOOKS`. It runs on the nodes.
* `delays.py`: the table `DELAYS`. Each entry holds up one part of openMosix, from outside or by `crossing_daemon.py`.
* `table.py`: the table `PAIRS`, and the generated games. One game plays all looks under several delays.

The product has no hook for them, so the tests also run on an earlier commit.
"""
