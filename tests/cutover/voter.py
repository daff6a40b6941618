"""A node that only asks its signer for precommits."""

import socket
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from threading import Event, Thread


def varint(number: int) -> bytes:
    return bytes([number & 127 | 128]) + varint(number >> 7) if number > 127 else bytes([number])


def field(tag: int, value: int | bytes) -> bytes:
    if isinstance(value, int):
        return varint(tag << 3) + varint(value)
    return varint(tag << 3 | 2) + varint(len(value)) + value


def precommit_request(chain: str, height: int) -> bytes:
    vote = field(1, 2) + field(2, height) + field(5, field(1, int(time.time())))
    message = field(3, field(1, vote) + field(2, chain.encode()))
    return varint(len(message)) + message


class Voter:
    """Votes while `is_running`. `read_watermark` returns the state from which the key was activated."""

    def __init__(self, path: Path, chain: str, read_watermark: Callable[[], dict[str, int]]) -> None:
        self.chain, self.read_watermark = chain, read_watermark
        self.is_running: Callable[[], bool] = lambda: True
        self.activated_at: dict[str, int] | None = None
        self.votes = 0
        self.has_ended = Event()
        self.listener = socket.create_server(str(path), family=socket.AF_UNIX)
        self.listener.settimeout(0.1)
        self.thread = Thread(target=self.serve)
        self.thread.start()

    def serve(self) -> None:
        while not self.has_ended.is_set():
            with suppress(OSError), self.listener.accept()[0] as signer:
                while not self.has_ended.wait(0.1):
                    if self.is_running() and not self.vote(signer):
                        break

    def vote(self, signer: socket.socket) -> bool:
        self.activated_at = self.activated_at or self.read_watermark()
        self.votes += 1
        signer.sendall(precommit_request(self.chain, self.activated_at["height"] + self.votes))
        return bool(signer.recv(4096))

    def end(self) -> None:
        self.has_ended.set()
        self.thread.join()
        self.listener.close()
