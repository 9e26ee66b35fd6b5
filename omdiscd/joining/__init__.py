"""Joining a cluster with a token: `mosctl invite` on a member, `mosctl join` on the new machine."""
