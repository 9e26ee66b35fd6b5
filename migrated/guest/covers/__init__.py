"""The mounts in a jail that recall a process when it uses a path that only its home has."""
