"""The resource kind for TCP and UDP sockets."""

import functools
import os
from collections.abc import Sequence

from migrated.core.ip_packets import TCP
from migrated.images.syscall_restart import complete_connects
from migrated.images.tcp import close_refused, correct_replaced, replay_closed_connections
from migrated.probe.fds import Descriptor
from migrated.probe.sockets.finished_connects import connected_threads
from migrated.probe.sockets.inet_diag import listening_sockets
from migrated.probe.sockets.state import is_of_other_namespace, socket_reasons, sockets_of, tcp_state
from migrated.resources.inet.guest_side import GuestInet
from migrated.resources.inet.home_side import HomeInet
from migrated.resources.inet.placed_home import PlacerInet
from migrated.resources.inet.placed_host import PlacedInet
from migrated.resources.inet.refused_connects import refused_sockets
from migrated.resources.inet.replacement.new_listeners import backlog_of
from migrated.resources.inet.unread import unread_after_close
from migrated.resources.interface.check import Check
from migrated.resources.interface.resource import Resource
from migrated.resources.interface.standing_site import per_job
from omprotocol.reason import Reason


class InetCheck(Check):
    """Judges every socket that no earlier kind has claimed."""

    @functools.cached_property
    def _listening(self) -> set[int]:
        return listening_sockets()

    def descriptor_reasons(self, pid: int, entry: Descriptor) -> list[Reason] | None:
        if entry.kind != "socket":
            return None
        # Inspecting a listener that is being closed would keep its port busy.
        return [] if entry.inode in self._listening else socket_reasons(pid, entry.fd)


def _replaced_states(pids: Sequence[int]) -> dict[int, tuple[int, int]]:
    """For `correct_replaced`: the TCP sockets that an earlier restore in place has made."""
    replaced = (sock for pid in pids for sock in sockets_of([pid], TCP) if is_of_other_namespace(sock, pid))
    return {os.fstat(sock.fileno()).st_ino: (tcp_state(sock), backlog_of(sock)) for sock in replaced}


def _refresh_images(images_dir: str, pids: Sequence[int]) -> None:
    """Correct the images for connections that peers have closed, refused or accepted since the freeze."""
    correct_replaced(images_dir, _replaced_states(pids))
    replay_closed_connections(images_dir, unread_after_close(pids))
    close_refused(images_dir, refused_sockets(pids))
    complete_connects(images_dir, connected_threads(pids))


INET = Resource(
    "inet", InetCheck, HomeInet, GuestInet, _refresh_images, placer=[PlacerInet], placed=per_job(PlacedInet)
)
