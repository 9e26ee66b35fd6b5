"""Drives a headless Firefox over Marionette, its own protocol, since Debian has no package of geckodriver.

Marionette has the commands of WebDriver.  A message is its length, a colon, and a JSON array.
"""

import itertools
import json
import os
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, BinaryIO

from tests.browser.webdriver import WAIT_S, Browser, until

PREFERENCES = {
    "marionette.port": 0,
    "network.dns.disabled": True,  # it would otherwise call Mozilla's services
    "network.captive-portal-service.enabled": False,
    "network.connectivity-service.enabled": False,
}
COMMANDS = {
    "url": "Navigate",
    "sync": "ExecuteScript",
    "elements": "FindElements",
    "click": "ElementClick",
    "value": "ElementSendKeys",
    "actions": "PerformActions",
    "rect": "SetWindowRect",
    "print": "Print",
}
"""By the last word of WebDriver's path."""


class Firefox(Browser):
    """A session on a connection to Marionette."""

    def __init__(self, connection: BinaryIO) -> None:
        self._connection = connection
        self._serial = itertools.count()
        self._receive()
        self._command("NewSession", {"acceptInsecureCerts": True})

    def size(self, width: int, height: int, is_dark: bool = False) -> None:
        """Set the size of the window, which cannot be as narrow as a phone."""
        assert not is_dark
        self._say("POST", "/window/rect", {"width": width, "height": height})

    def _say(self, method: str, path: str, body: Any) -> Any:
        words = path.split("/")
        answer = self._command(COMMANDS[words[-1]], body | ({"id": words[2]} if words[1] == "element" else {}))
        return answer.get("value") if isinstance(answer, dict) else answer

    def _command(self, name: str, arguments: dict[str, Any]) -> Any:
        message = json.dumps([0, next(self._serial), f"WebDriver:{name}", arguments]).encode()
        self._connection.write(b"%d:%s" % (len(message), message))
        self._connection.flush()
        _kind, _serial, error, answer = self._receive()
        assert error is None, error["message"]
        return answer

    def _receive(self) -> Any:
        length = b""
        while (byte := self._connection.read(1)) != b":":
            assert byte, "Firefox has closed the connection"
            length += byte
        return json.loads(self._connection.read(int(length)))


@contextmanager
def firefox() -> Iterator[Browser]:
    """A browser with an empty profile."""
    with tempfile.TemporaryDirectory(prefix="view-browser-", ignore_cleanup_errors=True) as profile:
        lines = (f"user_pref({json.dumps(name)}, {json.dumps(value)});\n" for name, value in PREFERENCES.items())
        Path(profile, "user.js").write_text("".join(lines))
        process = subprocess.Popen(
            ["firefox-esr", "--headless", "--marionette", "--no-remote", "--profile", profile],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            env=os.environ | {"HOME": profile, "TMPDIR": profile},
        )
        try:
            announced = Path(profile, "MarionetteActivePort")
            port = int(until(lambda: announced.exists() and announced.read_text(), "the port of Marionette"))
            with socket.create_connection(("127.0.0.1", port), WAIT_S) as made, made.makefile("rwb") as connection:
                yield Firefox(connection)
        finally:
            process.terminate()
            process.wait(30)
