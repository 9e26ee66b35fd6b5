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
    "cluster_files": {"FilesForm": "configuration.sections.FilesForm"},
    "migration": {
        "MigrationForm": "configuration.sections.MigrationForm",
        "GRACE_MAX_S": "configuration.sections.GRACE_MAX_S",
        "Port": "configuration.sections.Port",
    },
}
"""Old module -> old name -> present name, with its module if that is not the old one's successor."""
