"""The table of resource kinds: the only place from which the moves learn of them."""
