"""A discrete-event simulator around the real `BalancerCore`. The same seed gives the same run."""
