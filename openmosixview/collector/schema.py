"""The history database: its tables, schema version and size limit, and how it is opened.

A history is one SQLite file in WAL mode, so a new collector can continue the file of one that was killed.
"""

import os
import sqlite3
from pathlib import Path

from omprotocol.errors import EXIT_FAILED, EXIT_NOT_FOUND, MosixError
from omprotocol.timeouts import scaled

VERSION = 2
APPLICATION_ID = 0x6F6D6F78
MAX_BYTES = 256 << 20
PAGE_BYTES = 1024
"""Small pages keep writes low: a sample of 64 nodes changes one or two, and WAL mode writes each change twice."""
WAIT_S = scaled(10.0)
"""How long a writer may wait for another one."""
FILE_NAME = "history.db"
SAVED_DIRECTORY = "saved"

# Time precedes node in the key, so the samples of one moment share one or two pages and few bytes are written.
_TABLES = """
CREATE TABLE samples(
    step INTEGER NOT NULL, t INTEGER NOT NULL, node INTEGER NOT NULL,
    load INTEGER NOT NULL, load_min INTEGER, load_max INTEGER,
    mem INTEGER NOT NULL, mem_min INTEGER, mem_max INTEGER,
    PRIMARY KEY(step, t, node)) WITHOUT ROWID;
CREATE TABLE nodes(
    t INTEGER NOT NULL, node INTEGER NOT NULL, address TEXT NOT NULL,
    cpus INTEGER NOT NULL, speed INTEGER NOT NULL, total_bytes INTEGER NOT NULL,
    PRIMARY KEY(node, t)) WITHOUT ROWID;
CREATE TABLE marks(t REAL PRIMARY KEY, text TEXT NOT NULL);
"""
_SINCE_VERSION_2 = """
CREATE TABLE processes(node INTEGER NOT NULL, t INTEGER NOT NULL, body BLOB NOT NULL, PRIMARY KEY(node, t));
CREATE TABLE moves(
    number INTEGER PRIMARY KEY, t REAL NOT NULL, home INTEGER NOT NULL, pid INTEGER NOT NULL,
    from_node INTEGER NOT NULL, to_node INTEGER NOT NULL, command TEXT NOT NULL, frozen_ms REAL NOT NULL);
CREATE INDEX moves_by_time ON moves(t);
CREATE TABLE seen(node INTEGER PRIMARY KEY, life TEXT NOT NULL, serial INTEGER NOT NULL);
"""
# Earlier releases ignore this table, so it needs no new version.
_STARTS = """
CREATE TABLE IF NOT EXISTS starts(
    t REAL NOT NULL, last_t REAL NOT NULL, home INTEGER NOT NULL, command TEXT NOT NULL,
    count INTEGER NOT NULL, hosts INTEGER NOT NULL, node INTEGER NOT NULL, PRIMARY KEY(home, command, t)) WITHOUT ROWID
"""
_FROM_VERSION_1 = f"""
ALTER TABLE moves RENAME TO old_moves;
ALTER TABLE processes RENAME TO old_processes;
{_SINCE_VERSION_2}
INSERT INTO processes SELECT 0, t, body FROM old_processes;
INSERT INTO moves(t, home, pid, from_node, to_node, command, frozen_ms)
    SELECT t, 0, pid, from_node, to_node, command, 0 FROM old_moves ORDER BY t, pid;
DROP TABLE old_moves;
DROP TABLE old_processes;
"""


def open_history(path: Path, create: bool = False) -> sqlite3.Connection:
    """Open a history in autocommit mode. Blocks. Raises MosixError `no-history`, `history-version` or `history`."""
    if not create and not path.exists():
        raise MosixError("no-history", f"There is no history yet ({path}): start the collector.", EXIT_NOT_FOUND)
    try:
        if create:
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        mode = "rwc" if create else "rw"
        connection = sqlite3.connect(
            f"{path.absolute().as_uri()}?mode={mode}", timeout=WAIT_S, isolation_level=None, uri=True
        )
    except (OSError, sqlite3.Error) as error:
        raise _unusable(path, error) from None
    try:
        _prepare(connection, path, create)
    except sqlite3.Error as error:
        connection.close()
        raise _unusable(path, error) from None
    except BaseException:
        connection.close()
        raise
    return connection


def _prepare(connection: sqlite3.Connection, path: Path, create: bool) -> None:
    version = connection.execute("PRAGMA user_version").fetchone()[0]
    application = connection.execute("PRAGMA application_id").fetchone()[0]
    if application == APPLICATION_ID and version == 1:
        connection.executescript(f"BEGIN IMMEDIATE;{_FROM_VERSION_1}PRAGMA user_version = {VERSION};COMMIT;")
        version = VERSION
    is_empty = not connection.execute("SELECT count(*) FROM sqlite_master").fetchone()[0]
    if is_empty and create:
        connection.execute(f"PRAGMA page_size = {PAGE_BYTES}")
        connection.execute("PRAGMA journal_mode = WAL")
        connection.execute("PRAGMA auto_vacuum = INCREMENTAL")
        try:
            os.chmod(path, 0o600)
        except OSError:
            pass
        connection.executescript(
            f"BEGIN IMMEDIATE;{_TABLES}{_SINCE_VERSION_2}"
            f"PRAGMA user_version = {VERSION};PRAGMA application_id = {APPLICATION_ID};COMMIT;"
        )
    elif application != APPLICATION_ID or version != VERSION:
        message = (
            f"The history {path} is of version {version}, this program understands version {VERSION}: "
            "it is left as it is; move it away to begin a new one."
        )
        raise MosixError("history-version", message, EXIT_FAILED)
    connection.execute(_STARTS)
    # With this setting a killed collector loses nothing, and a power failure loses at most the last few seconds.
    connection.execute("PRAGMA synchronous = NORMAL")
    connection.execute(f"PRAGMA max_page_count = {MAX_BYTES // PAGE_BYTES}")


def _unusable(path: Path, error: Exception) -> MosixError:
    return MosixError("history", f"The history {path} cannot be used: {error}.", EXIT_FAILED)
