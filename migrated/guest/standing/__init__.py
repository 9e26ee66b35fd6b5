"""The standing shim: serves all placed jobs of one home and user on a host.  See docs/dev/placement.md."""
