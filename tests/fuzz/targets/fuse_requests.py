"""A FUSE request, through everything that takes it apart. No operation is carried out."""

from migrated.clusterfs.inode_numbers import crosses_branches
from migrated.mfs.protocol import fuse_init, fuse_structs, fuse_wire
from migrated.mfs.protocol.fuse_constants import KERNEL_MAJOR, KERNEL_MINOR, InitFlag, Opcode
from migrated.mfs.protocol.fuse_structs import HEADER, WireError

_OPCODES = {name: number for name, number in vars(Opcode).items() if name.isupper()}
_LAYOUTS = {number: getattr(fuse_structs, f"{name}_IN", None) for name, number in _OPCODES.items()}
_CHOICE = fuse_init.InitChoice(InitFlag.ASYNC_READ | InitFlag.HAS_EXPIRE_ONLY, request_timeout_s=1)
_BODIES = {
    Opcode.INIT: fuse_init.INIT_IN.pack(KERNEL_MAJOR, KERNEL_MINOR, 1 << 17, 0xFFFF_FFFF, 0xFF),
    Opcode.BATCH_FORGET: fuse_structs.BATCH_FORGET_IN.pack(1) + fuse_structs.FORGET_ONE.pack(2, 1),
}
SEEDS = [fuse_wire.request(opcode, 1, 1, _BODIES.get(opcode, bytes(88) + b"one\0two\0")) for opcode in _LAYOUTS]


def run(data: bytes) -> bool:
    try:
        header, body = HEADER.unpack(data), memoryview(data)[fuse_wire.HEADER_BYTES :]
        fuse_wire.changes_something(header.opcode, body)
        fuse_wire.changed_slots(header.opcode, header.nodeid, body)
        crosses_branches(header.opcode, header.nodeid, body)
        if header.opcode == Opcode.INIT:
            fuse_init.offered_extensions(body)
            fuse_init.agree(fuse_init.parse_init(body), _CHOICE)
        elif header.opcode == Opcode.BATCH_FORGET:
            assert len(list(fuse_wire.forgets(body))) <= len(body)
        else:
            layout = _LAYOUTS.get(header.opcode)
            if layout is not None:
                layout.unpack(body)
            fuse_wire.name_at(body, layout.size if layout else 0)
    except WireError:
        return False
    return True
