"""System calls, cgroups and process creation.  The only folder that loads libc."""
