"""The three parts of a job's state at home that `HomeState` joins with its sessions and its journal."""
