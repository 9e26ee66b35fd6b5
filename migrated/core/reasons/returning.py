"""Why a body cannot be restored in place."""

import enum

from omprotocol.catalog import Catalog


@enum.unique
class WhyNotBack(Catalog):
    """The reasons against a restore in place."""

    # Its processes.
    ROOT_ENDING = "its first process is about to end"
    ADOPTED = "process {member} was adopted while away"
    NEW_SESSION = "process {member} is in a session that was begun while away"
    THREAD_ID_TAKEN = "thread id {tid} is taken at home"
    OTHER_PID = "its process id differs"
    NO_DEPUTY = "the process at home does not run the code of a deputy"
    CONFINED = "{how}"
    RESTRICTED_CALLS = "it has restricted its system calls"
    UNREADABLE_STATE = "its state is unreadable ({error})"
    RESTORE_FAILED = "{error}"
    WIDER_REGISTERS = "it has data in registers that home's processor lacks"

    # Its program and memory.
    OTHER_PROGRAM = "it has begun {path} while away"
    OTHER_FILE = "{path} is another file at home"
    MISSING_FILE = "{path} is not to be had at home ({error})"
    NEW_SHARED_MEMORY = "it has mapped a shared memory object while away"
    NEW_MAPPING = "it mapped {path} while away"
    NEWLY_SHARED = "its processes have begun to share memory while away"
    SHARED_OTHERWISE = "its processes have changed which memory they share while away"

    # Its descriptors.
    OPENED_FILE = "it opened {path} while away"
    OPENED_DESCRIPTOR = "it opened a {kind} while away (descriptor {fd})"
    CHANGED_DESCRIPTOR = "its {kind} was made or changed while away (descriptor {fd})"
    SHARED_EVENTS = "some of them may share a descriptor for events that was made while away"
    DEPUTY_DESCRIPTOR = "it uses descriptor {fd}, which its deputy needs for the return"
    REMOVED_DIRECTORY = "it stands in a directory that it has removed while away"
    BARRED_DIRECTORY = "it may no longer enter its working directory {path}"
    CLOSED_LOCKED_FILE = "it has closed a file at home that it has locked"
    REOPENED_LOCKED_FILE = "it has opened a file again that it had locked"
    UNKNOWN_LOCK = "it is not known through which of its descriptors it holds a lock"
    OUTPUT_UNREAD = "a reader of its output does not read"
    SOCKETS_UNREAD = "{count} of its unix sockets hold what it has not read"
    SOCKETS_OVERFULL = "its unix sockets are sent more than they hold"
    UNACCEPTED = "{count} calls wait for it to accept them"
