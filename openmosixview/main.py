"""The commands openmosixview, openmosixprocs, openmosixanalyzer, openmosixhistory and openmosixmigmon.

All five run the same web server, called the view, until interrupted; they differ only in the start page. The server
prints a login URL at startup, and a new one whenever the user presses Enter.
"""

import asyncio
import contextlib
import errno
import os
import shutil
import signal
import socket
import ssl
import stat
import subprocess
import sys
import tempfile
from argparse import ArgumentParser, Namespace
from collections.abc import Callable, Sequence
from pathlib import Path

from omprotocol.errors import EXIT_OK, EXIT_USAGE, MosixError
from omprotocol.paths import Paths
from openmosixview.collector.control import default_directory
from openmosixview.command_line import parser_for, run_command
from openmosixview.guard import has_session
from openmosixview.listening import base_address, is_loopback, listen, serving, set_by_signals, tls_context
from openmosixview.view import ViewState
from openmosixview.web_app import make_app

PORT = 8334
"""The default port. If it is in use, any free port is taken."""
_BACKGROUND_POLL_S = 0.5
CLOSE_S = 2.0
SUMMARIES = {
    "openmosixview": ("/", "See and steer the cluster in a browser."),
    "openmosixprocs": ("/processes", "See and move the processes of this node in a browser."),
    "openmosixanalyzer": ("/analyzer", "See load and memory of the cluster over the collected time in a browser."),
    "openmosixhistory": ("/history", "See which processes ran at a past moment in a browser."),
    "openmosixmigmon": ("/migmon", "See processes at their nodes as a picture, and drag them, in a browser."),
}


def view_main(arguments: Sequence[str] | None = None) -> int:
    """Run openmosixview and return its exit status."""
    return _main("openmosixview", arguments)


def procs_main(arguments: Sequence[str] | None = None) -> int:
    """Run openmosixprocs and return its exit status."""
    return _main("openmosixprocs", arguments)


def analyzer_main(arguments: Sequence[str] | None = None) -> int:
    """Run openmosixanalyzer and return its exit status."""
    return _main("openmosixanalyzer", arguments)


def history_main(arguments: Sequence[str] | None = None) -> int:
    """Run openmosixhistory and return its exit status."""
    return _main("openmosixhistory", arguments)


def migmon_main(arguments: Sequence[str] | None = None) -> int:
    """Run openmosixmigmon and return its exit status."""
    return _main("openmosixmigmon", arguments)


def parser(program: str) -> ArgumentParser:
    """Build the argument parser of the command `program`."""
    arg_parser = parser_for(
        program,
        SUMMARIES[program][1],
        f"""{program}                       serve on this machine, open a browser
           {program} --no-browser          only print the address
           ssh -L {PORT}:127.0.0.1:{PORT} NODE {program} --no-browser     from another machine""",
    )
    arg_parser.add_argument(
        "--port", type=int, help=f"port to listen on (default {PORT}, or another one when it is taken)"
    )
    arg_parser.add_argument("--no-browser", action="store_true", help="do not open a browser")
    arg_parser.add_argument("--listen", default="127.0.0.1", metavar="ADDRESS", help="address to listen on (needs TLS)")
    arg_parser.add_argument(
        "--name", action="append", default=[], help="a host name this view answers to, may be repeated"
    )
    arg_parser.add_argument("--certificate", type=Path, help="TLS certificate (PEM), with its chain")
    arg_parser.add_argument("--private-key", type=Path, help="its key (PEM)")
    arg_parser.add_argument("--collector-directory", type=Path, help="where the collector keeps its history")
    return arg_parser


def _main(program: str, arguments: Sequence[str] | None) -> int:
    return run_command(program, lambda words: _serve(program, parser(program).parse_args(words)), arguments)


def _serve(program: str, options: Namespace) -> int:
    tls = tls_context(options.certificate, options.private_key)
    if tls is None and not is_loopback(options.listen):
        message = "Other machines are served by TLS only: give --certificate and --private-key, or use ssh -L."
        raise MosixError("usage", message, EXIT_USAGE)
    with listen(options.listen, [options.port] if options.port is not None else [PORT, 0]) as listener:
        if options.port is None and (port := listener.getsockname()[1]) != PORT:
            print(f"{program}: port {PORT} is in use, so this view has port {port}; ssh -L needs it.", file=sys.stderr)
        asyncio.run(_serve_until_signalled(program, options, listener, tls))
    return EXIT_OK


async def _serve_until_signalled(
    program: str, options: Namespace, listener: socket.socket, tls: ssl.SSLContext | None
) -> None:
    loop = asyncio.get_running_loop()
    ended = set_by_signals()
    paths = Paths.from_environment()
    view = ViewState(paths, (options.collector_directory or default_directory(paths)).absolute(), ended=ended)
    app = make_app(view, frozenset(options.name))
    async with serving(app, listener, tls, CLOSE_S, lambda request: has_session(request, view.sessions)):
        base = base_address(listener, tls, options.name[0] if options.name else "")

        def address() -> str:
            return f"{base}{SUMMARIES[program][0]}?token={view.sessions.new_token()}"

        first = address()
        print(f"{program}: open {first}", flush=True)
        is_remote = _is_command_of_ssh()
        if is_remote:
            loop.add_reader(1, _on_hangup, loop, ended)
        if sys.stdin.isatty() or (is_remote and _is_pipe(0)):
            print("Press Enter for another address, Ctrl-C to end.", flush=True)
            loop.add_reader(0, _on_enter, loop, address)
        with tempfile.TemporaryDirectory(prefix="openmosixview-") as directory:
            if not options.no_browser:
                await asyncio.to_thread(_open_browser, first, Path(directory))
            await ended.wait()


def _is_command_of_ssh() -> bool:
    """Whether sshd runs the view without a terminal. It then sends no SIGHUP when its client has gone."""
    return "SSH_CONNECTION" in os.environ and "SSH_TTY" not in os.environ and _is_pipe(1)


def _is_pipe(fd: int) -> bool:
    return stat.S_ISFIFO(os.fstat(fd).st_mode)


def _on_hangup(loop: asyncio.AbstractEventLoop, ended: asyncio.Event) -> None:
    """The writing end of a pipe polls as readable only once its reader has gone."""
    loop.remove_reader(1)
    ended.set()


def _on_enter(loop: asyncio.AbstractEventLoop, address: Callable[[], str]) -> None:
    """In the background, the input is another job's.  With SIGTTIN blocked, the read then fails and stops nothing."""
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTTIN])
    try:
        typed = os.read(0, 4096)
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        typed = b""
        loop.call_later(_BACKGROUND_POLL_S, loop.add_reader, 0, _on_enter, loop, address)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    if typed:
        print(address(), flush=True)
    else:
        loop.remove_reader(0)


def _open_browser(address: str, directory: Path) -> None:
    """Open `address` in a browser if there is a display. Not done for root, whose browser is not the everyday one.

    The address contains the login token, and other users can read a process's arguments. So the browser is given a
    private file in `directory` that redirects to the address.
    """
    has_screen = os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY")
    opener = shutil.which("xdg-open")
    if not has_screen or opener is None or os.geteuid() == 0:
        return
    page = directory / "open.html"
    page.touch(0o600)
    page.write_text(f'<!doctype html><meta http-equiv="refresh" content="0;url={address}"><title>openMosixview</title>')
    with contextlib.suppress(OSError):
        # Detach the opener from this process and its session, since it may run as long as the browser.
        subprocess.run(
            ["setsid", "--fork", opener, str(page)],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            check=False,
        )


if __name__ == "__main__":
    sys.exit(view_main())
