"""Inherited descriptors that stay at home, and cause a recall when they are used."""
