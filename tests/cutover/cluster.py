"""Real cosigners on loopback, with a staged key."""

import base64
import json
import os
import re
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

from voter import Voter

ROOT = Path(__file__).resolve().parents[2]
BINARY = Path(os.environ.get("COSIGNER_TEST_BINARY", ROOT / "target/debug/cosigner")).resolve()
TIMEOUT = 180


def wait_until(condition: Callable[[], object], what: str) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.1)


class Cluster(ExitStack):
    """A 2-of-3 cluster or a standalone signer. Leaving the context ends its processes and deletes its files."""

    def __init__(self, size: int = 3) -> None:
        super().__init__()
        self.dir = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="cutover-")))
        self.homes = [self.dir / f"shares/cosigner-{number + 1}" for number in range(size)]
        (self.dir / "dev/shm").mkdir(parents=True)
        self.env = {name: str(self.dir) for name in ("HOME", "TMPDIR", "XDG_RUNTIME_DIR", "BOOT_RECORD_TEST_ROOT")}
        self.env["PATH"] = os.environ["PATH"]
        # The nodes' settings name `laddr`, but only the socket has a node behind it.
        self.laddr = f"tcp://{self.reserve_address()}"
        self.socket = self.dir / "node.sock"

    def reserve_address(self) -> str:
        """The socket stays bound without listening, so the kernel assigns its port to nobody else."""
        reserved = self.enter_context(socket.socket())
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{reserved.getsockname()[1]}"

    def serve(self, body: Callable[[], str]) -> str:
        """Starts an HTTP server, and returns its address."""

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.wfile.write(f"HTTP/1.0 200 OK\r\n\r\n{body()}".encode())

        server = self.enter_context(HTTPServer(("127.0.0.1", 0), Handler))
        Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        self.callback(server.shutdown)
        return f"127.0.0.1:{server.server_port}"

    def run(self, *words: str | Path, check: bool = True) -> str:
        result = subprocess.run(
            [BINARY, *words], cwd=self.dir, env=self.env, input="", capture_output=True, text=True, timeout=TIMEOUT
        )
        assert not check or result.returncode == 0, result
        return result.stdout

    def spawn(self, *command: str | Path, log: Path, as_service: bool = False) -> int:
        with log.open("w") as output:
            process = subprocess.Popen(
                command, cwd=self.dir, env=self.env, stdout=output, stderr=output, start_new_session=as_service
            )
        self.callback(process.wait)
        self.callback(process.kill)
        return process.pid

    def start(self, chain: str, validator: str | None = None) -> None:
        self.validator = validator or f"unix://{self.socket}"
        key = self.dir / "validator.key"
        if not key.exists():
            key.touch(0o600)
            key.write_bytes(base64.b64encode(os.urandom(32)))
        flags = ["--chain-id", chain, "--state-later", "--validator", self.validator]
        if len(self.homes) == 1:
            self.run("init", "--home", self.homes[0], "--backend", "file", "--path", key, *flags)
        else:
            flags += [f"--cosigner={self.reserve_address()}" for _ in self.homes]
            self.run("split-key", "--key-file", key, "--threshold", "2", *flags)

        for home in self.homes:
            config = home / "cosigner.toml"
            text, count = re.subn(
                r'(?ms)^(\[ops\].*?^listen = ")[^"]*', rf"\g<1>{self.reserve_address()}", config.read_text()
            )
            assert count == 1
            config.write_text(text)
            self.spawn(BINARY, "start", "--home", home, log=home.with_suffix(".log"))
        self.wait_ready()
        self.voter = Voter(self.socket, chain, lambda: self.active_watermark(chain))
        self.callback(self.voter.end)

    def active_watermark(self, chain: str) -> Any:
        records = (self.record(chain, member) for member in range(len(self.homes)))
        return next(record["watermark"] for record in records if record["key_state"] == "active")

    def wait_ready(self) -> None:
        try:
            wait_until(lambda: all(map(self.is_ready, self.homes)), "the cosigners")
        except AssertionError:
            for home in self.homes:
                print(home.with_suffix(".log").read_text())
            raise

    def status(self, home: Path) -> Any:
        return json.loads(self.run("status", "--json", "--home", home, check=False) or "{}")

    def is_ready(self, home: Path) -> bool:
        status = self.status(home)
        if not status or set(status["not_ready"]) - {"no_validator"}:
            return False
        return all(len(chain["able"]) == len(self.homes) for chain in status["chains"])

    def record(self, chain: str, member: int = 0) -> Any:
        records = json.loads(self.run("state", "show", "--json", "--home", self.homes[member]))
        return next(record for record in records if record["chain_id"] == chain)
