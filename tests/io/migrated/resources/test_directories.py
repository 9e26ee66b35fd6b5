"""What home tells a host of renamed and removed directories."""

import asyncio
from unittest.mock import Mock

from migrated.resources.directories.kind import DirectoryRenamed, HomeDirectories


async def test_a_removal_during_the_restore_is_told_only_once_the_body_runs() -> None:
    """The guest shim would take the message for the end of the move."""
    posted, side = [], HomeDirectories(Mock())
    session = Mock(link=Mock(post=posted.append))
    with side.serving(session) as part, part.sockets[0] as server:
        server.send(b"/tmp/gone")
        for _ in range(3):  # one turn of the loop reads it
            await asyncio.sleep(0)
        assert posted == []
        with side.switching(session, None):
            side.resume()
        assert posted == [DirectoryRenamed(path=b"/tmp/gone")]
