"""The checks of `mosctl doctor`: this machine, and what lies between it and each other node."""
