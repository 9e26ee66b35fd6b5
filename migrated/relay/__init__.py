"""Flow-controlled forwarding of one descriptor between home and the host."""
