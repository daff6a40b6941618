"""A minimal CometBFT node for tests/ansible/run, and a generator of its keys.

node.py key                                prints a new priv_validator_key.json
node.py vote KEY CHAIN_ID SOCKET SECONDS   requests prevotes, and prints the height of each valid signature
"""

import base64
import hashlib
import json
import os
import socket
import struct
import sys
import time
from pathlib import Path
from typing import BinaryIO

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

VOTE_INTERVAL = 0.25
PREVOTE = b"\x08\x01"


def new_key() -> str:
    key = Ed25519PrivateKey.generate()
    public = key.public_key().public_bytes_raw()

    def typed(kind: str, value: bytes) -> dict[str, str]:
        return {"type": f"tendermint/{kind}Ed25519", "value": base64.b64encode(value).decode()}

    return json.dumps(
        {
            "address": hashlib.sha256(public).hexdigest()[:40].upper(),
            "pub_key": typed("PubKey", public),
            "priv_key": typed("PrivKey", key.private_bytes_raw() + public),
        }
    )


def varint(value: int) -> bytes:
    return bytes([value]) if value < 128 else bytes([value & 127 | 128]) + varint(value >> 7)


def delimited(value: bytes) -> bytes:
    return varint(len(value)) + value


def field(number: int, value: bytes) -> bytes:
    return varint(number << 3 | 2) + delimited(value)


def read_message(stream: BinaryIO) -> bytes:
    length = shift = 0
    while byte := stream.read(1):
        length |= (byte[0] & 127) << shift
        shift += 7
        if byte[0] < 128:
            return stream.read(length)
    raise ConnectionResetError


def request_vote(connection: socket.socket, key: Ed25519PublicKey, chain_id: bytes, height: int, now: int) -> bool:
    """Requests a nil prevote. Returns False after an error reply, and raises if the signature is invalid."""
    timestamp = field(5, b"\x08" + varint(now))
    address = field(6, hashlib.sha256(key.public_bytes_raw()).digest()[:20])
    vote = PREVOTE + b"\x10" + varint(height) + field(4, field(2, b"")) + timestamp + address
    connection.sendall(delimited(field(3, field(1, vote) + field(2, chain_id))))

    with connection.makefile("rb") as stream:
        reply = read_message(stream)
    signature = reply.partition(address + b"\x42\x40")[2][:64]
    if not signature:
        print(f"height {height}: {reply!r}", file=sys.stderr)
        return False

    key.verify(signature, delimited(PREVOTE + b"\x11" + struct.pack("<q", height) + timestamp + field(6, chain_id)))
    return True


def run_node(key_file: Path, chain_id: bytes, path: str, seconds: int) -> None:
    public = base64.b64decode(json.loads(key_file.read_text())["pub_key"]["value"])
    key = Ed25519PublicKey.from_public_bytes(public)
    deadline = time.monotonic() + seconds
    height, now = 1, int(time.time())

    listener = socket.socket(socket.AF_UNIX)
    listener.bind(path)
    os.chmod(path, 0o666)
    listener.listen()
    listener.settimeout(60)

    while time.monotonic() < deadline:
        with listener.accept()[0] as connection:
            connection.settimeout(5)
            try:
                while time.monotonic() < deadline:
                    # Like CometBFT, go on without the vote after an error reply, but retry on a new connection.
                    if request_vote(connection, key, chain_id, height, now):
                        print(height, f"{time.monotonic():.3f}", flush=True)
                    height, now = height + 1, int(time.time())
                    time.sleep(VOTE_INTERVAL)
            except OSError as error:
                print(f"height {height}: {error!r}", file=sys.stderr)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["key"]:
            print(new_key())
        case ["vote", key_file, chain_id, path, seconds]:
            run_node(Path(key_file), chain_id.encode(), path, int(seconds))
        case _:
            sys.exit(__doc__)
