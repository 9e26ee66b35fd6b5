"""The datagram format between daemons: header, messages and authenticated encryption. Pure."""
