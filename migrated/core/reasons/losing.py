"""Why a job would be lost with its host: it has no recovery point, or has done something since that voids it."""

import enum

from omprotocol.catalog import Catalog


@enum.unique
class WhyLost(Catalog):
    """The reasons against a recovery, except those of the undo log."""

    # It gets no point.
    RECOVERY_OFF = "recovery is switched off for it"
    RECOVERY_UNKNOWN = "its shim has not said whether it has a recovery point"
    RECOVERY_NOT_AWAY = "it is a guest of its own home"
    NO_POINT_YET = "it has no recovery point yet"
    MOVE_UNFINISHED = "its move failed after it had begun to run there"
    POINT_LACKS = "a recovery point cannot hold its {what}"
    POINT_NOT_RESTORABLE = "it could not be restored at home: {why}"
    POINT_FAILED = "its recovery point could not be taken: {why}"
    POINT_NO_ROOM = "there is no room at home for its recovery point"

    # Its point is void.
    VOID_LOCK = "it has locked or unlocked a file"
    VOID_OUTPUT = "its output has been passed on"
    VOID_INPUT = "it has read input that cannot be supplied again"
    VOID_SOCKET = "it has used a socket"
    VOID_STOP = "it has been stopped or continued"
    VOID_CHILD = "one of its processes has ended"
    VOID_SIGNAL = "it has got a signal that could end it after a recovery"
    VOID_MOVE = "it has been asked to move"
    VOID_EFFECT = "it has done something that cannot be taken back ({what})"

    # The recovery cannot begin, or has failed.
    RECOVERY_BEGUN = "its recovery has begun"
    RECOVERY_INEXACT = "other processes may have used what it has written, so a recovery would not be exact"
    RECOVERY_NO_MEMORY = "home has too little free memory for it"
    RECOVERY_SIGNALLED = "a signal has just arrived for it"
    RECOVERY_STILL_WRITING = "it has just changed a file"
    RECOVERY_ENDED_BY_SIGNAL = "it has been sent signal {signo}, so its files stay as they are"
    RECOVERY_FAILED = "its recovery has failed: {why}"
