"""The processes themselves: children, signals, stops, names and priorities."""
