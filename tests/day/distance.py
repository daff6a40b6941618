"""`scripts/day --distance`: the packet router of the process tests joins the machines, instead of a bridge."""

import itertools
import json
import subprocess
import sys
from pathlib import Path

from tools import HUB, ScenarioError

ROUTER = Path(__file__).parent.parent / "support/src/network/router.py"
MACHINES = [f"10.77.0.{number}" for number in (11, 12, 13)]

class Network:
    """The machines are a round trip apart from each other. The nodes in the hub are near all of them."""

    def __init__(self, round_trip_ms: int) -> None:
        self.delay = round_trip_ms / 2000
        self.unplugged: set[str] = set()
        ports = [path.name for path in Path("/sys/class/net").glob("port*")]
        self.router = subprocess.Popen([sys.executable, ROUTER, *ports], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.set_paths()

    def plug(self, address: str, is_connected: bool) -> None:
        self.unplugged = self.unplugged - {address} if is_connected else self.unplugged | {address}
        self.set_paths()

    def set_paths(self) -> None:
        for ends in itertools.permutations([HUB, *MACHINES], 2):
            path = {"delay": 0 if HUB in ends else self.delay, "loss": 1 if self.unplugged.intersection(ends) else 0}
            print(json.dumps({"from": ends[0], "to": ends[1], "path": path}), file=self.router.stdin, flush=True)
            if not self.router.stdout.readline():
                raise ScenarioError("the packet router has exited")

# None if a bridge joins the machines.
network: Network | None = None
