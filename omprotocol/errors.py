"""`MosixError`, the one error type that is sent between processes and nodes, and the exit statuses.

A `MosixError` carries a stable code for programs, one sentence for people and the exit status of a command
that ends with it. Never add fields that cannot be written as JSON.
"""

from collections.abc import Sequence
from typing import Self

from omprotocol.reason import Reason, as_utf8

EXIT_OK = 0
EXIT_FAILED = 1
EXIT_USAGE = 2
EXIT_REFUSED = 3
EXIT_NOT_FOUND = 4
EXIT_TIMEOUT = 5
EXIT_NO_DAEMON = 6
OTHER_PID_NAMESPACE = "other-pid-namespace"
"""The code of the error for a request whose PIDs are not the daemon's."""
_REASONS_MAX = 64


class MosixError(Exception):
    """An error for the user: `code` (stable, kebab-case), `message` (one sentence) and `exit_status` (0-255).

    `reasons`: why a move was refused or has failed, as the `cantmove` file shows it.  `causes` gives them as values.
    """

    reasons: Sequence[str] = ()

    def __init__(self, code: str, message: str, exit_status: int = EXIT_FAILED) -> None:
        super().__init__(code, message, exit_status)
        self.code = code
        self.message = message
        self.exit_status = exit_status

    def __str__(self) -> str:
        return self.message

    @property
    def causes(self) -> list[Reason]:
        """Those of `reasons` that are values."""
        return [reason for reason in self.reasons if isinstance(reason, Reason)]

    def because(self, *reasons: Reason) -> Self:
        """Set `reasons`, and return the error."""
        self.reasons = reasons
        return self

    def to_wire(self) -> dict[str, object]:
        """Return the `error` object of the control and peer protocols."""
        fields: dict[str, object] = {"code": self.code, "message": as_utf8(self.message), "exit": self.exit_status}
        if self.reasons:
            fields["reasons"] = [as_utf8(reason) for reason in self.reasons[:_REASONS_MAX]]
        if self.causes:
            fields["causes"] = [cause.to_wire() for cause in self.causes[:_REASONS_MAX]]
        return fields

    @staticmethod
    def from_wire(error: object) -> MosixError:
        """Return the error another process sent; what is missing or ill-typed gets a plain default."""
        fields = error if isinstance(error, dict) else {}
        code, message, status = (fields.get(name) for name in ("code", "message", "exit"))
        received = MosixError(
            code if isinstance(code, str) else "failed",
            message if isinstance(message, str) else "The other side failed without saying why.",
            status if isinstance(status, int) and 0 < status < 256 else EXIT_FAILED,
        )
        if isinstance(causes := fields.get("causes"), list):
            received.reasons = [Reason.from_wire(cause) for cause in causes]
        elif isinstance(reasons := fields.get("reasons"), list):
            received.reasons = [reason for reason in reasons if isinstance(reason, str)]
        return received


class PeerUnreachable(MosixError):
    """The other node did not answer in time, or no connection to it could be made."""


class PeerRefused(MosixError):
    """The other node answered and refused, or could not prove that it belongs to this cluster."""


def unknown_node(node: int) -> MosixError:
    """The error for a node number that this node has not heard of."""
    message = (
        f"Node #{node} is not configured: this node has not heard from it. If it is running, it has another cluster "
        "key or its packets do not arrive: run 'mosctl doctor'."
    )
    return MosixError("no-such-node", message, EXIT_NOT_FOUND)
