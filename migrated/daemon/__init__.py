"""The migration code that omdiscd calls: admits offers, starts shims, adopts them after a restart, and cleans up."""
