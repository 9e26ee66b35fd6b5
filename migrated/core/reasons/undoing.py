"""Why home cannot take back what a job has done to files since its recovery point."""

import enum

from omprotocol.catalog import Catalog


@enum.unique
class NotUndone(Catalog):
    """The reasons of the undo log.  They have no details, since they pass through one word of shared memory."""

    UNDO_LOCK = "it has locked a file"
    UNDO_CLUSTER_FILES = "it has used /mfs"
    UNDO_UNSUPPORTED = "it has changed a file or directory in a way that cannot be undone"
    UNDO_NOT_OWNER = "it has changed or removed a file of another user"
    UNDO_FILE_SYSTEM = "it has changed a file on a file system whose other users cannot be watched"
    UNDO_OPEN_FILE_REMOVED = "it has overwritten, renamed or removed a file that it had open at its recovery point"
    UNDO_USED_BY_OTHERS = "another process has used a file that it has changed"
    UNDO_INPUT_CHANGED = "a file that it has read has been changed, moved or removed since"
    UNDO_DIRECTORY_CHANGED = "a directory in which it has changed files has been changed, moved or removed since"
    UNDO_NO_ROOM = "there is no room to keep the files that a recovery would take away"
    UNDO_INTERRUPTED = "its files could not be prepared for a recovery in time"
    UNDO_UNATTRIBUTED = "a file was changed from its host, and it is not known by which job"
    UNDO_TOO_LARGE = "it has changed too many files, or overwritten or removed too much"
    UNDO_DISK_FULL = "a disk or a quota at home is nearly full, so that the old contents of files cannot be kept"
    UNDO_UNREADABLE = "a file that it has changed could not be read or watched"
    UNDO_SERVER_ENDED = "its file server has ended"


@enum.unique
class NotExact(Catalog):
    """Why the files after a rollback could differ from those of an undisturbed run.  Only its user may decide on it."""

    INEXACT_LINES = "{path}: its last lines come twice, since other processes write this file too"
    INEXACT_READ = "{path}: another process has read text that is taken back"
    INEXACT_DIRECTORY = "{path}: this new directory is removed, although other processes may rely on it"
    INEXACT_MORE = "and {count} more"


class CannotUndo(Exception):
    """The recovery point of a job is void."""

    def __init__(self, why: NotUndone) -> None:
        super().__init__(why.sentence)
        self.why = why
