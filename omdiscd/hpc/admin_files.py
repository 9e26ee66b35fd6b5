"""The directory `admin/` of the hpc tree: the node's settings as files.

Names, modes and formats are openMosix's (see openmosix-hpc(7)); `AdminService` holds the values.
"""

from collections.abc import Awaitable, Callable
from ipaddress import IPv4Address

from omdiscd.admin.service import AdminService
from omdiscd.core import admin
from omdiscd.hpc.order import must_be_one, one
from omdiscd.hpc.tree import File, Fixed, Visitor
from omprotocol.errors import EXIT_REFUSED, MosixError
from omprotocol.static_map import StaticMap, map_of, pack_map, render_map

_SETTINGS = (
    *admin.SWITCHES, "speed", "sspeed", "overheads", "mfscosts", "slowdecay", "fastdecay", "decayinterval",
    "gateways",
)  # fmt: skip
_README = "overheads, mfscosts, gateways and dfsalinks are kept for old tools and have no effect: openmosix-hpc(7).\n"


def admin_directory(service: AdminService, version: str) -> Fixed:
    """`admin/` of this node; `version` is the text of the file of that name, without a newline."""
    files = {name: _setting(service, name) for name in _SETTINGS}
    files |= {
        "expel": File(0o200, write=_expel(service)),
        "bring": File(0o200, write=_bring(service)),
        "mospe": File(
            0o644,
            read=lambda _v: f"{0 if service.settings.stopped else service.cluster.own_node}\n",
            write=_mospe(service),
        ),
        "config": File(0o644, read=lambda _v: _packed(service), write=_use_setpe),
        "map": File(0o444, read=lambda _v: _map_text(service)),
        "dfsalinks": File(0o644, read=lambda _v: "", write=_no_links),
        "mfskill": File(0o200, write=_mfskill(service)),
        "README": File(0o444, read=lambda _v: _README),
        "version": File(0o444, read=lambda _v: version + "\n"),
    }
    return Fixed(files)


def _setting(service: AdminService, name: str) -> File:
    def read(_visitor: Visitor) -> str:
        return admin.format_text(service.settings, name, service.measured_speed)

    def write(_visitor: Visitor, text: str) -> None:
        service.change(name, admin.parse_text(name, text))

    return File(0o644, read=read, write=write)


def _expel(service: AdminService) -> Callable[[Visitor, str], Awaitable[None]]:
    async def write(_visitor: Visitor, text: str) -> None:
        must_be_one("expel", text)
        await service.expel()

    return write


def _bring(service: AdminService) -> Callable[[Visitor, str], Awaitable[None]]:
    async def write(_visitor: Visitor, text: str) -> None:
        must_be_one("bring", text)
        await service.bring()

    return write


def _mospe(service: AdminService) -> Callable[[Visitor, str], Awaitable[None]]:
    async def write(visitor: Visitor, text: str) -> None:
        node = one("mospe", text)
        if not 0 <= node <= 65535:
            raise admin.improper("mospe", "a node number is 0-65535")
        if node == 0:
            await service.stop()
        elif node == service.cluster.own_node:
            service.change("stopped", False)
        else:
            _use_setpe(visitor, text)

    return write


def _use_setpe(_visitor: Visitor, _text: str) -> None:
    # The map decides which nodes are admitted, so only setpe, which validates it as a whole, may change it.
    raise MosixError("permission", "The map is changed by setpe, not through this file.", EXIT_REFUSED)


def _no_links(_visitor: Visitor, text: str) -> None:
    if text.strip():
        raise admin.improper("dfsalinks", "links are followed on the node where the process runs")


def _mfskill(service: AdminService) -> Callable[[Visitor, str], None]:
    def write(_visitor: Visitor, text: str) -> None:
        must_be_one("mfskill", text)
        service.end_file_connections()

    return write


def _map(service: AdminService) -> StaticMap | None:
    return map_of([(node, IPv4Address(address)) for node, address in service.cluster.nodes()])


def _packed(service: AdminService) -> bytes:
    table = _map(service)
    return pack_map(table) if table else b""


def _map_text(service: AdminService) -> str:
    table = _map(service)
    return render_map(table) if table else ""
