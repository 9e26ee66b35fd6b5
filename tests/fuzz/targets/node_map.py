"""A node map, as a text file and as the records of `admin/config`."""

import contextlib
import io

from omprotocol.errors import MosixError
from omprotocol.static_map import pack_map, parse_map, refuse_loopback, render_map
from omprotocol.text_files import read_stream

_HOSTS = {"alpha": "10.0.1.1"}
_TEXT = "# the cluster\n1 10.0.0.1 5\n6 alpha 1\n6 10.0.2.1 alias\n"
SEEDS = [_TEXT.encode(), _TEXT.encode("utf-8-sig")]


def run(data: bytes) -> bool:
    tables = []
    with contextlib.suppress(MosixError):
        tables.append(parse_map(read_stream(io.BytesIO(data), "map", "bad-map"), _HOSTS.get, "map"))
    for table in tables:
        assert pack_map(parse_map(render_map(table), _HOSTS.get)) == pack_map(table)
        with contextlib.suppress(MosixError):
            refuse_loopback(table)
    return bool(tables)
