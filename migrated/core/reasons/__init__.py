"""Every reason against a move, by code: its sentence, and the advice that goes with it.  Pure."""
