"""An asyncio unix socket server that answers in capitals, and a log socket that prints messages and senders."""

import asyncio
import os
import socket
import struct
import sys


async def main(path: str) -> None:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while line := await reader.readline():
            writer.write(line.upper())
            await writer.drain()
        print("hung up", flush=True)
        writer.close()

    def hear() -> None:
        data, told, _, _ = log.recvmsg(10000, 100)
        _, uid, _ = struct.unpack("3i", told[0][2])
        print(f"{uid}: {data.decode().strip(chr(0))}", flush=True)

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as log:
        log.bind(path + ".log")
        log.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        asyncio.get_running_loop().add_reader(log, hear)
        server = await asyncio.start_unix_server(answer, path)
        for name in (path, path + ".log"):
            os.chmod(name, 0o777)
        print("ready", flush=True)
        async with server:
            await server.serve_forever()


asyncio.run(main(sys.argv[1]))
