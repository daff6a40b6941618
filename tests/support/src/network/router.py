"""Carries packets between network interfaces, with delay, jitter and loss for each pair of addresses.

Usage: router.py INTERFACE...

Each interface is one end of a veth pair, whose other end belongs to a machine. Unlike netem and tun
devices, veth pairs and packet sockets need no kernel option or privilege beyond a user namespace.

Each line on stdin sets the path from one IPv4 address to another, and is acknowledged with `ok`:

    {"from": "10.77.0.1", "to": "10.77.0.2", "path": {"delay": 0.05, "loss": 0.01}}

Packets without a path pass at once. The router exits at the end of stdin.
"""

import heapq
import itertools
import json
import os
import random
import select
import socket
import sys
import time
from contextlib import suppress
from dataclasses import dataclass

# From linux/if_ether.h and linux/if_packet.h.
ETH_P_ALL = 3
SOL_PACKET = 263
PACKET_VNET_HDR = 15
PACKET_IGNORE_OUTGOING = 23

# A frame starts with a virtio header of 10 bytes, followed by the Ethernet header and the packet.
DESTINATION_MAC = slice(10, 16)
SOURCE_MAC = slice(16, 22)
ETHER_TYPE = slice(22, 24)
PACKET_OFFSET = 24
IP_ADDRESSES = slice(36, 44)  # The source, then the destination.
IPV4 = b"\x08\x00"
ARP = b"\x08\x06"

MAX_FRAME_BYTES = 1 << 17
RECEIVE_BUFFER_BYTES = 1 << 22


@dataclass(frozen=True)
class Path:
    """One direction between two addresses. Times are in seconds."""

    delay: float = 0
    jitter: float = 0  # The largest random addition to the delay.
    loss: float = 0  # The fraction of packets that are dropped.
    max_bytes: int | None = None  # Larger packets are dropped.

    def drops(self, packet_bytes: int) -> bool:
        is_too_large = self.max_bytes is not None and packet_bytes > self.max_bytes
        return is_too_large or random.random() < self.loss


def open_port(interface: str) -> socket.socket:
    port = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0)
    # veth leaves checksums and segmentation to the receiver. The virtio header passes that on.
    port.setsockopt(SOL_PACKET, PACKET_VNET_HDR, 1)
    port.setsockopt(SOL_PACKET, PACKET_IGNORE_OUTGOING, 1)
    port.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
    port.bind((interface, ETH_P_ALL))
    return port


def send(port: socket.socket, frame: bytes) -> None:
    # A full queue drops the frame, as on a real link.
    with suppress(OSError):
        port.send(frame, socket.MSG_DONTWAIT)


class Router:
    def __init__(self, interfaces: list[str]) -> None:
        self.ports = {port.fileno(): port for port in map(open_port, interfaces)}
        self.port_of_mac: dict[bytes, socket.socket] = {}
        self.paths: dict[bytes, Path] = {}
        self.last_due: dict[bytes, float] = {}
        # A heap of (due time, sequence number, port, frame).
        self.in_flight: list[tuple[float, int, socket.socket, bytes]] = []
        self.sequence = itertools.count()

    def set_path(self, line: bytes) -> None:
        command = json.loads(line)
        addresses = socket.inet_aton(command["from"]) + socket.inet_aton(command["to"])
        self.paths[addresses] = Path(**command["path"])
        print("ok", flush=True)

    def receive(self, port: socket.socket) -> None:
        try:
            frame = port.recv(MAX_FRAME_BYTES)
        except OSError:  # The interface has gone with its machine's namespace.
            return
        self.port_of_mac[frame[SOURCE_MAC]] = port

        if frame[ETHER_TYPE] == ARP:
            # ARP is local to a site. A delay would double the duration of the first connect, and a
            # loss would turn silence into "no route to host".
            for other in self.ports.values():
                if other is not port:
                    send(other, frame)
        elif frame[ETHER_TYPE] == IPV4 and (destination := self.port_of_mac.get(frame[DESTINATION_MAC])):
            self.schedule(destination, frame)

    def schedule(self, destination: socket.socket, frame: bytes) -> None:
        addresses = frame[IP_ADDRESSES]
        path = self.paths.get(addresses) or Path()
        if path.drops(len(frame) - PACKET_OFFSET):
            return

        # Jitter must not reorder packets, because TCP would take that for loss.
        due = time.monotonic() + path.delay + random.random() * path.jitter
        due = self.last_due[addresses] = max(due, self.last_due.get(addresses, 0))
        heapq.heappush(self.in_flight, (due, next(self.sequence), destination, frame))

    def deliver(self) -> float | None:
        """Sends the frames that are due. Returns the time until the next one."""
        while self.in_flight:
            remaining = self.in_flight[0][0] - time.monotonic()
            if remaining > 0:
                return remaining
            _, _, port, frame = heapq.heappop(self.in_flight)
            send(port, frame)
        return None

    def run(self) -> None:
        commands, partial_line = sys.stdin.fileno(), b""
        while True:
            # Unlike poll and epoll, select has timeouts below a millisecond.
            readable, _, _ = select.select([commands, *self.ports], [], [], self.deliver())
            for descriptor in readable:
                if descriptor != commands:
                    self.receive(self.ports[descriptor])
                elif data := os.read(commands, 4096):
                    *lines, partial_line = (partial_line + data).split(b"\n")
                    for line in lines:
                        self.set_path(line)
                else:
                    return


if __name__ == "__main__":
    Router(sys.argv[1:]).run()
