"""CRIU's protobuf messages, as classes.

criu.binpb holds the definitions in images/*.proto of CRIU 4.2.1; setup/criu_messages.sh generates it.  Look there for
the names of fields.  The one difference is that `string` fields are `bytes`, because file names need not be UTF-8.
Images of other CRIU versions work too: fields and enum values that are not defined here survive a rewrite.

Everything is loaded on import, so shims inherit it from the zygote.  Nothing can be imported inside a jail.
"""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

type Entry = Any
"""A message.  The classes are made at run time, so a type checker does not know their fields.

An absent field reads as its default, and assigning to a field of an absent submessage creates that submessage.
Ask `HasField` first where the submessage is optional.
"""


def _load_pool() -> Any:
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(descriptor_pb2.DESCRIPTOR.serialized_pb)  # imported by CRIU's opts.proto
    for file in descriptor_pb2.FileDescriptorSet.FromString(Path(__file__).with_name("criu.binpb").read_bytes()).file:
        pool.AddSerializedFile(file.SerializeToString())
    return pool


_POOL = _load_pool()


def _message(name: str) -> Any:
    return message_factory.GetMessageClass(_POOL.FindMessageTypeByName(name))


def _enum(name: str) -> SimpleNamespace:
    return SimpleNamespace(**{value.name: value.number for value in _POOL.FindEnumTypeByName(name).values})


CoreEntry = _message("core_entry")
FdinfoEntry = _message("fdinfo_entry")
FileEntry = _message("file_entry")
FileLockEntry = _message("file_lock_entry")
GhostFileEntry = _message("ghost_file_entry")
InventoryEntry = _message("inventory_entry")
MemfdInodeEntry = _message("memfd_inode_entry")
MmEntry = _message("mm_entry")
PagemapEntry = _message("pagemap_entry")
PagemapHead = _message("pagemap_head")
PipeDataEntry = _message("pipe_data_entry")
PstreeEntry = _message("pstree_entry")
RemapFilePathEntry = _message("remap_file_path_entry")
SeccompEntry = _message("seccomp_entry")
SkOptsEntry = _message("sk_opts_entry")
TaskKobjIdsEntry = _message("task_kobj_ids_entry")
TcpStreamEntry = _message("tcp_stream_entry")
TimensEntry = _message("timens_entry")
TtyInfoEntry = _message("tty_info_entry")

FdType = _enum("fd_types")
RemapType = _enum("remap_type")
Shutdown = _enum("sk_shutdown")
TtyType = _enum("TtyType")
