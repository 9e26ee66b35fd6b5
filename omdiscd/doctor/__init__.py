"""The checks of `mosctl doctor`: this machine, and its connection to each other node."""
