"""A standalone signer with delayed replies, for a chain's other node.

With a local key file, that node would commit blocks before our node has seen them, and our node
would mostly cast nil votes.
"""

import socket
import threading
import time
from contextlib import suppress

from tools import HUB, run, spawn

def start(work, chain, key_file, node_port, relay_port):
    home, listener = work / chain / "signer", socket.create_server((HUB, relay_port))
    program = ["env", f"RUNTIME_DIRECTORY=/dev/shm/{work.name}", f"COSIGNER_HOME={home}", work / "cosigner"]
    run(*program, "init", "--chain-id", chain, "--backend", "file", "--path", key_file, "--never-signed",
        "--validator", f"tcp://{HUB}:{relay_port}")
    spawn(home.with_suffix(".log"), *program, "start", "--ops-listen", f"{HUB}:{relay_port + 1}")
    threading.Thread(target=relay, args=(listener, node_port), daemon=True).start()

def relay(listener, node_port):
    while True:
        with suppress(OSError), listener.accept()[0] as signer, socket.create_connection((HUB, node_port)) as node:
            threading.Thread(target=copy, args=(node, signer, 0), daemon=True).start()
            copy(signer, node, 0.12)

def copy(source, sink, delay):
    with suppress(OSError):
        while data := source.recv(65536):
            time.sleep(delay)
            sink.sendall(data)
