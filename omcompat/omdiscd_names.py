"""Where the public names of the releases are now, below `omdiscd`.  omprotocol/alias_finder.py reads these tables."""

MODULES: dict[str, str] = {
    "admin.plugin": "services.administration",
    "after_stop": "lifecycle.after_stop",
    "balancing.settings": "configuration.sections",
    "boot_map": "configuration.boot_map",
    "cluster_files": "services.cluster_files",
    "cluster_verbs": "services.cluster_verbs",
    "config": "configuration.config",
    "logs": "io.logs",
    "membership": "cluster.membership",
    "migration": "migration.service",
    "move_attempt": "migration.attempt",
    "move_log": "migration.log",
    "node": "cluster.node",
    "node_directory": "services.node_directory",
    "numbering": "configuration.numbering",
    "openmosix_config": "configuration.openmosix_config",
    "precedence": "migration.precedence",
    "recalls": "migration.recalls",
    "serve": "lifecycle.serve",
    "service": "cluster.service",
    "settings": "configuration.settings",
    "shutdown": "lifecycle.shutdown",
    "startup": "lifecycle.startup",
    "toml_mistakes": "configuration.toml_mistakes",
    "users_elsewhere": "services.users_elsewhere",
}
"""Old module -> present module."""

NAMES: dict[str, dict[str, str]] = {
    "admin.machine": {"memory_bytes": "omprotocol.machine_memory.memory_bytes"},
    "accounting.counters": {"Key": "CounterKey", "Row": "CounterRow"},
    "admin.interfaces": {"Destination": "MoveTarget"},
    "admin.nodes": {"Heard": "HeardFacts"},
    "balancing.automatic": {"SHELLS": "omprotocol.known_programs.SHELLS"},
    "balancing.delivery": {"Delivery": "CpuDelivery"},
    "balancing.programs": {
        "arguments_key": "io.program_keys.arguments_key",
        "arguments_of": "io.program_keys.arguments_of",
        "is_worker_without_semaphores": "io.program_keys.is_worker_without_semaphores",
        "program_key": "io.program_keys.program_key",
        "program_names": "io.program_keys.program_names",
        "program_of": "io.program_keys.program_of",
        "spawner_arguments": "io.program_keys.spawner_arguments",
        "uid_of": "io.user_names.uid_of",
    },
    "cluster_files": {"FilesForm": "configuration.sections.FilesForm"},
    "config": {"Membership": "MembershipSection", "Network": "NetworkSection", "Seconds": "PeriodSeconds"},
    "control.registry": {"Handler": "VerbHandler"},
    "core.strangers": {"Source": "DatagramSource"},
    "doctor.verdicts": {"Users": "UserNames"},
    "hpc.answers": {"OpenFile": "OpenEntry"},
    "hpc.server": {"Request": "KernelRequest"},
    "hpc.tree": {"Entry": "TreeEntry", "Read": "ReadContent"},
    "joining.protocol": {"Key": "KeyAnswer"},
    "migration": {
        "MigrationForm": "configuration.sections.MigrationForm",
        "GRACE_MAX_S": "configuration.sections.GRACE_MAX_S",
        "Port": "configuration.sections.Port",
    },
    "move_log": {"Moved": "LoggedMove"},
    "node": {"Node": "ThisNode"},
    "settings": {"Settings": "DaemonSettings"},
    "wire.header": {"Header": "DatagramHeader"},
    "wire.messages": {"Gossip": "GossipMessage", "Message": "MembershipMessage", "Version": "ReleaseName"},
}
"""Old module -> old name -> present name, with its module if that is not the old one's successor."""

MEMBERS: dict[str, dict[str, str]] = {"admin.interfaces": {"ProcessAway.family": "tree"}}
"""Present module -> `Class.old_member` -> present member."""
