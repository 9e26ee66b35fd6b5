"""Administration of one node: its settings, the facts of nodes and processes, and evacuation."""
