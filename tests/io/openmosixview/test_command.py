"""The view as a command: which page it opens, to whom it listens, and how a browser gets the address."""

import contextlib
import datetime
import os
import signal
import ssl
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from omprotocol.errors import EXIT_USAGE
from openmosixview.main import SUMMARIES, _open_browser, view_main

WAIT_S = 60.0


@contextlib.contextmanager
def running(base: Path, program: str, *words: str) -> Iterator[str]:
    """One of the commands; the address it prints."""
    places = {f"OPENMOSIX_{name}_DIR": str(base / name) for name in ("RUN", "STATE", "ETC")}
    code = f"from openmosixview.main import _main; _main({program!r}, {list(words)!r})"
    process = subprocess.Popen(
        [sys.executable, "-c", code], stdout=subprocess.PIPE, text=True, env=os.environ | places | {"HOME": str(base)}
    )
    assert process.stdout is not None
    try:
        line = process.stdout.readline()
        assert line.startswith(f"{program}: open "), line
        yield line.split()[-1]
    finally:
        process.terminate()
        assert process.wait(60) == 0
        process.stdout.close()


@pytest.mark.parametrize("program", ["openmosixview", "openmosixhistory"])
def test_every_command_opens_its_page(tmp_path: Path, program: str) -> None:
    with running(tmp_path, program, "--no-browser", "--port", "0") as address:
        assert address.split("?token=")[0].rpartition(":")[2].lstrip("0123456789") == SUMMARIES[program][0]
        assert address.startswith("http://127.0.0.1:")
        with urllib.request.urlopen(address, timeout=60) as answer:
            assert answer.status == 200


def test_other_machines_are_served_by_tls_only(capsys: pytest.CaptureFixture[str]) -> None:
    assert view_main(["--listen", "0.0.0.0", "--no-browser"]) == EXIT_USAGE
    assert "TLS only" in capsys.readouterr().err


def certificate(base: Path) -> tuple[Path, Path]:
    """A certificate for `localhost`, signed by itself, and its key."""
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "view")])
    now = datetime.datetime.now(datetime.UTC)
    made = (
        x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(days=1))
        .not_valid_after(now + datetime.timedelta(days=1))
        .add_extension(x509.SubjectAlternativeName([x509.DNSName("localhost")]), critical=False)
        .sign(key, hashes.SHA256())
    )
    paths = base / "view.pem", base / "view.key"
    paths[0].write_bytes(made.public_bytes(serialization.Encoding.PEM))
    plain = serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    paths[1].write_bytes(key.private_bytes(serialization.Encoding.PEM, *plain))
    return paths


def test_by_tls_it_answers_to_its_name(tmp_path: Path) -> None:
    public, private = certificate(tmp_path)
    words = ("--certificate", str(public), "--private-key", str(private), "--name", "localhost")
    with running(tmp_path, "openmosixview", *words, "--no-browser", "--port", "0") as address:
        assert address.startswith("https://localhost:")
        context = ssl.create_default_context(cafile=str(public))
        with urllib.request.urlopen(address, timeout=60, context=context) as answer:
            assert "Secure" in answer.headers["Set-Cookie"]


def test_a_users_browser_gets_the_address_by_a_file_only_they_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    opener, seen = tmp_path / "xdg-open", tmp_path / "seen"
    opener.write_text(f'#!/bin/sh\nstat -c %a "$1" >{seen}.new\ncat "$1" >>{seen}.new\nmv {seen}.new {seen}\n')
    opener.chmod(0o755)
    monkeypatch.setenv("DISPLAY", ":7")
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    _open_browser("http://127.0.0.1:1/?token=secret", tmp_path)
    deadline = time.monotonic() + WAIT_S
    while not seen.exists():
        assert time.monotonic() < deadline
        time.sleep(0.01)
    mode, _, page = seen.read_text().partition("\n")
    assert mode == "600"
    assert "http://127.0.0.1:1/?token=secret" in page


def test_roots_browser_is_left_alone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DISPLAY", ":7")
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    _open_browser("http://127.0.0.1:1/?token=secret", tmp_path)
    assert list(tmp_path.iterdir()) == []


def test_under_ssh_it_answers_enter_and_ends_with_the_connection(tmp_path: Path) -> None:
    environment = {"SSH_CONNECTION": "127.0.0.1 1 127.0.0.1 22", "OPENMOSIX_RUN_DIR": str(tmp_path)}
    words = ["-m", "openmosixview", "--no-browser", "--port", "0", "--collector-directory", str(tmp_path)]
    pipe = subprocess.PIPE
    with subprocess.Popen([sys.executable, *words], stdin=pipe, stdout=pipe, text=True, env=environment) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            first = process.stdout.readline().split()[-1]
            assert process.stdout.readline().startswith("Press Enter")
            print(file=process.stdin, flush=True)
            second = process.stdout.readline().strip()
            assert (second.split("=")[0], second != first) == (first.split("=")[0], True)
            process.stdout.close()
            assert process.wait(WAIT_S) == 0
        finally:
            process.kill()


def test_in_the_background_it_leaves_the_terminal_alone_until_fg(tmp_path: Path) -> None:
    os.mkfifo(gate := tmp_path / "gate")
    view = f"{sys.executable} -m openmosixview --no-browser --port 0 --collector-directory {tmp_path}"
    shell = ["setsid", "-c", "bash", "-mc", f"{view} & echo $!; read <{gate}; fg >/dev/null"]
    keyboard, terminal = os.openpty()
    os.write(keyboard, b"typed ahead\n")
    streams = {"stdin": terminal, "stdout": subprocess.PIPE, "stderr": terminal}
    with subprocess.Popen(shell, **streams, text=True, env={"OPENMOSIX_RUN_DIR": str(tmp_path)}) as process:
        pid = int(process.stdout.readline())
        try:
            base = process.stdout.readline().split()[-1].partition("?")[0]
            assert process.stdout.readline().startswith("Press Enter")
            with pytest.raises(urllib.error.HTTPError, match="401") as refused:
                urllib.request.urlopen(f"{base}api/runs", timeout=WAIT_S)
            refused.value.close()
            gate.write_text("\n")
            assert process.stdout.readline().startswith(f"{base}?token=")
        finally:
            os.kill(pid, signal.SIGKILL)
            process.kill()
            os.close(keyboard)
            os.close(terminal)


def test_metrics_are_served_without_a_view(tmp_path: Path) -> None:
    words = [sys.executable, "-m", "openmosixview.metrics_command", "--port", "0"]
    environment = {"OPENMOSIX_RUN_DIR": str(tmp_path)}
    with subprocess.Popen(words, stdout=subprocess.PIPE, text=True, env=environment) as process:
        assert process.stdout is not None
        try:
            address = process.stdout.readline().split()[-1]
            with urllib.request.urlopen(address, timeout=WAIT_S) as answer:
                assert answer.read().endswith(b"openmosix_daemon_up 0\n")
            for path, host, status in (("/api/processes", "localhost", 404), ("/metrics", "elsewhere.invalid", 421)):
                asked = urllib.request.Request(address.removesuffix("/metrics") + path, headers={"Host": host})
                with pytest.raises(urllib.error.HTTPError, match=str(status)) as refused:
                    urllib.request.urlopen(asked, timeout=WAIT_S)
                refused.value.close()
        finally:
            process.terminate()
    assert process.returncode == 0
