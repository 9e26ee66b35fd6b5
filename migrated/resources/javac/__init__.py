"""Keeps a placed Java compiler away while its virtual machine starts."""
