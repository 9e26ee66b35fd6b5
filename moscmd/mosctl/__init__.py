"""The command `mosctl`, with a module for each group of subcommands."""
