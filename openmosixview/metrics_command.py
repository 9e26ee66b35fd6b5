"""The command openmosixmetrics: serves /metrics, and nothing else, until it is signalled. It needs no privileges."""

import asyncio
import socket
import ssl
import sys
from argparse import ArgumentParser, Namespace
from collections.abc import Sequence
from pathlib import Path

from aiohttp import web
from aiohttp.typedefs import Middleware

from omprotocol.errors import EXIT_OK
from omprotocol.paths import Paths
from openmosixview.command_line import parser_for, run_command
from openmosixview.control_client import ControlClient
from openmosixview.guard import Handler, is_own_name
from openmosixview.listening import base_address, is_loopback, listen, serving, set_by_signals, tls_context
from openmosixview.metrics_route import MetricsRoute

PROGRAM = "openmosixmetrics"
PORT = 8335
CLOSE_S = 2.0


def main(arguments: Sequence[str] | None = None) -> int:
    """Run openmosixmetrics and return its exit status."""
    return run_command(PROGRAM, lambda words: _serve(_parser().parse_args(words)), arguments)


def _parser() -> ArgumentParser:
    parser = parser_for(
        PROGRAM,
        "Serve the metrics of the whole cluster to Prometheus.",
        f"""{PROGRAM}                      at http://127.0.0.1:{PORT}/metrics
            {PROGRAM} --listen 10.0.0.1    to a Prometheus on another machine""",
    )
    parser.add_argument("--listen", default="127.0.0.1", metavar="ADDRESS", help="address (default %(default)s)")
    parser.add_argument("--port", type=int, default=PORT, help="port (default %(default)s)")
    parser.add_argument("--certificate", type=Path, help="serve by TLS with this certificate (PEM) and its chain")
    parser.add_argument("--private-key", type=Path, help="its key (PEM)")
    parser.add_argument("--user-names", action="store_true", help="count moves and CPU time by user, and name each")
    return parser


def _serve(options: Namespace) -> int:
    tls = tls_context(options.certificate, options.private_key)
    is_private = is_loopback(options.listen) and tls is None
    app = web.Application(middlewares=[_only_own_names(options.listen)] if is_private else [])
    with listen(options.listen, [options.port]) as listener:
        asyncio.run(_serve_until_signalled(app, listener, tls, names_users=options.user_names))
    return EXIT_OK


async def _serve_until_signalled(
    app: web.Application, listener: socket.socket, tls: ssl.SSLContext | None, *, names_users: bool
) -> None:
    ended = set_by_signals()
    MetricsRoute(ControlClient(Paths.from_environment().control_socket), names_users=names_users).add_to(app)
    async with serving(app, listener, tls, CLOSE_S):
        print(f"{PROGRAM}: serving {base_address(listener, tls)}/metrics", flush=True)
        await ended.wait()


def _only_own_names(address: str) -> Middleware:
    """Keeps web pages from reading a loopback port through a name of theirs (DNS rebinding)."""

    @web.middleware
    async def check(request: web.Request, handler: Handler) -> web.StreamResponse:
        if not is_own_name(request.headers.get("Host", ""), frozenset({address})):
            raise web.HTTPMisdirectedRequest(text="This server does not answer to that host name.\n")
        return await handler(request)

    return check


if __name__ == "__main__":
    sys.exit(main())
