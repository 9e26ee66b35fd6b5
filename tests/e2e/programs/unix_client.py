"""Client of unix_server.py that uses asyncio's streams and logger(1)."""

import asyncio
import sys
from typing import Any


async def main(path: str) -> None:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write((await reader.readline()).upper())
        await writer.drain()
        writer.close()

    streams: dict[str, Any] = {}
    lines = asyncio.StreamReader()
    loop = asyncio.get_running_loop()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    print("ready", flush=True)
    while words := (await lines.readline()).decode().split():
        if words[0] == "call":
            streams[words[1]] = await asyncio.open_unix_connection(path)
            print("called", flush=True)
        elif words[0] == "say":
            reader, writer = streams[words[1]]
            writer.write(words[2].encode() + b"\n")
            print((await reader.readline()).decode().strip(), flush=True)
        elif words[0] == "serve":
            streams["server"] = await asyncio.start_unix_server(answer, path + ".own")
            print("serves", flush=True)
        elif words[0] == "logger":
            command = await asyncio.create_subprocess_exec("logger", "-u", path + ".log", words[1])
            print(await command.wait(), flush=True)


asyncio.run(main(sys.argv[1]))
