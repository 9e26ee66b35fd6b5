"""What `mosctl COMMAND --help` says beyond the command's summary, and the hints for a word that is no command."""

from collections.abc import Mapping
from typing import Final

from moscmd.command import did_you_mean

_SWITCH: Final = "It needs root or the group openmosix, and lasts across restarts."
_OTHER_NODE: Final = "--node NODE acts on another node."
_QUERY: Final = "NODE is a number, an address or a host name. The default is this node."


def _switch(text: str) -> str:
    return f"{text} {_SWITCH} {_OTHER_NODE}"


DETAILS: Final = {
    "stay": _switch("A move with migrate is still possible. nostay undoes it."),
    "nostay": _switch("It undoes stay."),
    "lstay": _switch("Local processes are those that were started on the node. nolstay undoes it."),
    "nolstay": _switch("It undoes lstay and bring."),
    "block": _switch("The guests that are there already stay; expel sends them away. noblock undoes it."),
    "noblock": _switch("It undoes block and expel."),
    "quiet": _switch("This is meant for exact timing measurements. noquiet undoes it."),
    "noquiet": _switch("It undoes quiet."),
    "nomfs": _switch("Other nodes then cannot use this node's files below /mfs. mfs undoes it."),
    "mfs": _switch("It undoes nomfs."),
    "expel": _switch("The guests keep running, on other nodes. noblock undoes it."),
    "bring": _switch("Local processes are those that were started on the node. nolstay undoes it."),
    "drain": _switch("Use it before maintenance. The balancer also moves the node's own processes away."),
    "undrain": _switch("It undoes drain."),
    "stop": _switch("The daemon and all jobs keep running. To take the machine out for good, use leave."),
    "start": _switch("It undoes stop. It does not start the daemon."),
    "lend": "Guests go home while the owner uses the machine. The setting is stored in openmosix.toml, and the daemon "
    "restarts; jobs keep running. nolend undoes it.",
    "nolend": "It undoes lend. The daemon restarts; jobs keep running.",
    "nodes": "The state is up, down or left, followed by the switches that are on. Below the table it says why a node "
    "takes none of your jobs, and which machines are heard that have another cluster key.",
    "help": "'mosctl COMMAND --help' does the same as 'mosctl help COMMAND'.",
    **dict.fromkeys(("getload", "getspeed", "status", "isup", "getmem", "getfree", "getutil"), _QUERY),
    "getyard": f"setyard changes it. {_OTHER_NODE}",
    "getdecay": f"setdecay changes it. {_OTHER_NODE}",
    "gettune": "The balancer measures the cost of a move itself.",
    "whois": "Example: 'mosctl whois 2' prints the address of node 2.",
    "nproc": "It is twice the processors of this node and of those that take your jobs. "
    "Example: make -j$(mosctl nproc)",
    "slurm-config": "That Slurm runs on this machine alone, and starts as many jobs as the cluster has room for.",
    "slurm-update": "It needs root, and a Slurm that was set up with slurm-config.",
    "setspeed": _switch("A node with a higher speed gets more work."),
    "setyard": _switch("Without an argument it lists the known processors."),
    "setdecay": _switch("INTERVAL is 1-65535. SLOW and FAST are 1-1000, and SLOW is at least FAST."),
    "explain": "Run it on the node where the process was started. For a process that is away, it also says what the "
    "loss of its host would mean. --verbose adds the loads and the steps of the balancer's decision.",
    "recover": "The work since that point is repeated. If other processes have used what the process has written "
    "since, the command names those files and fails; --inexact goes ahead.",
    "decisions": "An ordinary user sees those about their own processes.",
    "report": "It adds up all nodes that answer. --node NODE shows only that node.",
    "config": "The settings are described in 'man openmosix.toml'.",
    "doctor": "For an ordinary user it also tries to move a process. The exit status is 1 if a check has failed.",
    "invite": "It needs root. Run the printed command as root on the new machine. Root on each node can then act as "
    "root on all.",
    "join": "It needs root, and a token from 'mosctl invite' on a member. --same-people declares without asking that "
    "accounts with the same name and uid are one person on all nodes.",
    "leave": "It needs root. The other nodes trust the old key until you run 'mosctl remove' on one of them. For a "
    "pause, use stop.",
    "remove": "It needs root. It first names the processes that will be recovered or killed.",
    "key": "init makes a key, and show prints its fingerprint. invite and join pass the key to other machines.",
}
_OTHER_PROGRAMS: Final = {
    "top": "mtop", "ps": "mps", "jobs": "mps", "mon": "mosmon", "run": "mosrun", "time": "mostime", "move": "migrate",
    "migrate": "migrate", "view": "openmosixview",
}  # fmt: skip
_NEVER_SUGGESTED: Final = frozenset(
    {"stop", "drain", "expel", "bring", "leave", "remove", "block", "stay", "lstay", "quiet", "nomfs"}
)
"""These take a node out of service, wholly or in part, and most do not ask first."""


def hint_for(word: str, commands: Mapping[str, str]) -> str:
    """Such as "; did you mean doctor?", or empty.  `commands`: by name or alias, the name."""
    if program := _OTHER_PROGRAMS.get(word.lower()):
        return f"; did you mean the program {program}?"
    harmful = [known for known, name in commands.items() if name in _NEVER_SUGGESTED]
    hint = did_you_mean(word, commands)
    return "" if hint == did_you_mean(word, harmful) else hint
