"""A discrete-event simulator around the real `BalancerCore`. The same seed gives the same run.

The model is simplified. Processes share a CPU equally. A move freezes its process for `fixed + bytes / bandwidth` and
affects no other, except in batches.py. Messages take no time but can be lost; a lost lease request costs one attempt,
whereas in the daemon it costs time. There is no multicast, so nodes know less of each other than on a LAN. A node's
failure is known everywhere after 6 s, and every policy loses the jobs of that node.

The policy `ours` places programs at exec, which takes the CPU time of --start-cost on both nodes. The other policies,
all policies in the scenario `amir`, and `ours` with --mosrun start programs as `mosrun -l` does. That is free, unless
--place-cost is given.

In `amir`, the machine types were not checked against the paper, no job needs more memory than the largest machine has,
and moves are free. Compare its figures only within this simulator.
"""
