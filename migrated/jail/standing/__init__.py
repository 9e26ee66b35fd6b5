"""The standing jail: one root file system and one spawner for all placed jobs of one home and user."""
