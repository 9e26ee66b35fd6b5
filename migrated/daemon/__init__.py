"""What omdiscd calls: admit offers, start shims, find them again after a restart, and clean up."""
