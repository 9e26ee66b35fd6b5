"""Starts Python as `mosrun --wide` does.  That command has no effect on a node whose processes stay."""

from moscmd.wide import TOOLS, WIDE_VARIABLE

AS_IF_WIDE = ("env", f"{WIDE_VARIABLE}=2,2,1", f"PYTHONPATH={TOOLS / 'python'}")
