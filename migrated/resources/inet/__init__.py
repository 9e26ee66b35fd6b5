"""TCP and UDP: a TUN tunnel from the guest to home, and the proxy that holds the real sockets there."""
