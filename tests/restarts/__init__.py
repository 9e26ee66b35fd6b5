"""Everyday jobs under `mosrun --checkpoint`, taken through a reboot and a power cut: `make restarts`."""
