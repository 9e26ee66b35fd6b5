"""`mosctl lend` and `mosctl nolend`: whether this machine takes guests only while its owner does not use it."""

from moscmd.command import print_json
from moscmd.mosctl.restarted_daemon import await_restart
from moscmd.setpe_daemon import STARTING_S
from omprotocol.control import request
from omprotocol.errors import EXIT_OK


def lend(is_on: bool, as_json: bool) -> int:
    """Store the setting, and return when it is in force.  Raises MosixError."""
    answer = request("admin.lend", {"is_on": is_on}, timeout_s=STARTING_S)
    if not answer["already"]:
        await_restart(answer["boot_id"])
    when = "already" if answer["already"] else "now"
    if as_json:
        print_json("lend" if is_on else "nolend", {"lent": is_on, "already": answer["already"]})
    elif is_on:
        print(f"This machine is {when} lent: guests run at idle priority, and go home while its owner uses it.")
    else:
        print("This machine is not lent: it takes guests also while its owner uses it.")
    return EXIT_OK
