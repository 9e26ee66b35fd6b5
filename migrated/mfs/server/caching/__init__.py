"""What lets a host cache: leases, replies that are sent ahead, and invalidations."""
