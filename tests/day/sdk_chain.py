"""A Cosmos SDK chain of two `sdkd` nodes. The cluster signs for "ours", and "other" signs with its key file."""

import json
import re
import shutil
import subprocess
from datetime import datetime
from pathlib import Path
from typing import Any

from chains import ABSENT
from tools import HUB, ScenarioError, get, run, spawn, wait_until

Json = dict[str, Any]

# The manual's example values.
CHAIN_ID = "cosmoshub-4"
STAKE = 1_000_000
SIGNER = f"tcp://{HUB}:26659"
RPC = f"{HUB}:26657"

# Long enough for a debug build of `cosigner` on a busy machine.
BLOCK_INTERVAL = "2s"
JAIL_DURATION = "60s"  # The least that the SDK accepts.

def edit_toml(path: Path, settings: dict[str, object]) -> None:
    """Replaces existing settings. A name is `key` or `table.key`."""
    text = path.read_text()
    for name, value in settings.items():
        table, _, key = name.rpartition(".")
        start = text.index(f"\n[{table}]\n") if table else 0
        rest, count = re.subn(rf"(?m)^{key} = .*", f"{key} = {json.dumps(value)}", text[start:], count=1)
        if not count:
            raise ScenarioError(f"{path} has no setting {name}")
        text = text[:start] + rest
    path.write_text(text)

class Node:
    def __init__(self, sdkd: str, home: Path, port: int) -> None:
        """Creates the home directory. The node uses `port` for its peers, and the next port for its RPC."""
        self.sdkd, self.home, self.p2p, self.rpc = sdkd, home, f"{HUB}:{port}", f"{HUB}:{port + 1}"
        self.genesis, self.key_file = home / "config/genesis.json", home / "config/priv_validator_key.json"
        self.log = home.with_suffix(".log")
        self.process: subprocess.Popen[bytes] | None = None

        self.run("init", home.name, "--chain-id", CHAIN_ID, "--default-denom", "uatom")
        edit_toml(home / "config/app.toml", {"minimum-gas-prices": "0uatom", "grpc.enable": False})
        edit_toml(home / "config/client.toml", {"keyring-backend": "test", "node": f"tcp://{RPC}"})
        self.configure({"p2p.laddr": f"tcp://{self.p2p}", "p2p.pex": False, "p2p.allow_duplicate_ip": True,
                        "p2p.addr_book_strict": False, "rpc.laddr": f"tcp://{self.rpc}", "rpc.pprof_laddr": "",
                        "consensus.timeout_commit": BLOCK_INTERVAL})

    def run(self, *arguments: object) -> str:
        return run(self.sdkd, *arguments, "--home", self.home)

    def configure(self, settings: dict[str, object]) -> None:
        edit_toml(self.home / "config/config.toml", settings)

    def start(self) -> None:
        self.process = spawn(self.log, self.sdkd, "start", "--home", self.home)

    def stop(self) -> None:
        if self.process:
            self.process.terminate()
            self.process.wait(30)
            self.process = None

    def query(self, path: str) -> Json:
        return json.loads(get(self.rpc, path)[1])["result"]

    def height(self) -> int:
        return int(self.query("/status")["sync_info"]["latest_block_height"])

    def is_syncing(self) -> bool:
        return self.query("/status")["sync_info"]["catching_up"]

class SdkChain:
    """Queries and transactions go to the other node, which keeps running when ours is stopped."""

    def __init__(self, sdkd: str, directory: Path, other_stake: int, window: int) -> None:
        """A validator is jailed once it has missed more than half of `window` blocks."""
        self.directory, self.sdkd, self.window, self.allowed_misses = directory, sdkd, window, window // 2
        self.other, self.ours = Node(sdkd, directory / "other", 26656), Node(sdkd, directory / "ours", 26646)
        self.id, self.nodes = CHAIN_ID, [self.other, self.ours]
        self.other_peer = f"{self.other.run('comet', 'show-node-id').strip()}@{self.other.p2p}"
        self.ours.configure({"p2p.persistent_peers": self.other_peer})

        for node, name in (self.other, "operator"), (self.ours, "operator"), (self.ours, "successor"):
            account = json.loads(node.run("keys", "add", name, "--no-backup", "--output", "json"))["address"]
            self.other.run("genesis", "add-genesis-account", account, f"{100 * STAKE}uatom")
        genesis = json.loads(self.other.genesis.read_text())
        genesis["app_state"]["slashing"]["params"].update(
            signed_blocks_window=str(window), min_signed_per_window="0.5", downtime_jail_duration=JAIL_DURATION,
            # Slashing would take the manual's stake below one unit of voting power.
            slash_fraction_downtime="0")
        for node in self.nodes:
            node.genesis.write_text(json.dumps(genesis))
        self.other.run("genesis", "gentx", "operator", f"{other_stake}uatom", "--chain-id", CHAIN_ID)

    def collect_gentxs(self) -> None:
        for gentx in self.ours.home.glob("config/gentx/*.json"):
            shutil.copy(gentx, self.other.home / "config/gentx")
        self.other.run("genesis", "collect-gentxs")
        # The command has added the addresses in the transactions as peers.
        self.other.configure({"p2p.persistent_peers": ""})
        shutil.copy(self.other.genesis, self.ours.genesis)

    def add_node(self, name: str, port: int) -> Node:
        node = Node(self.sdkd, self.directory / name, port)
        node.configure({"p2p.persistent_peers": self.other_peer})
        shutil.copy(self.other.genesis, node.genesis)
        self.nodes.append(node)
        return node

    def start(self) -> None:
        self.other.start()
        wait_until("the other node answers", lambda: self.height() < 0)
        self.ours.start()

    def stop(self) -> None:
        for node in reversed(self.nodes):
            node.stop()

    def export_to(self, new_id: str) -> int:
        """Gives the stopped nodes a new genesis file with the chain's state, and returns its first height."""
        exported = self.directory / "exported.json"
        self.other.run("export", "--output-document", exported)
        genesis = {**json.loads(exported.read_text()), "chain_id": new_id}
        for node in self.nodes:
            node.run("comet", "unsafe-reset-all")
            node.genesis.write_text(json.dumps(genesis))
        self.id = new_id
        return int(genesis["initial_height"])

    def height(self) -> int:
        return self.other.height()

    def time(self) -> datetime:
        return datetime.fromisoformat(self.other.query("/status")["sync_info"]["latest_block_time"])

    def reach(self, height: int) -> None:
        wait_until(f"the chain is at {height}", lambda: self.height() < height, 120)

    def pass_blocks(self, count: int) -> None:
        self.reach(self.height() + count)

    def wait_for_our_node(self) -> None:
        wait_until("our node has caught up", lambda: self.ours.is_syncing() or self.ours.height() < self.height())

    def outcome(self, printed: str) -> Json:
        """Waits for the result of the transaction whose hash a `tx` command has printed."""
        if not (found := re.search(r"(?s)\bcode: 0\n.*\btxhash: (\w+)", printed)):
            raise ScenarioError(f"the node rejected the transaction:\n{printed}")
        path = f"/tx?hash=0x{found[1]}"
        wait_until("the transaction is in a block", lambda: not self.other.query(path))
        result = self.other.query(path)
        return {"height": int(result["height"]), **result["tx_result"]}

    def signing_info(self, pubkey: str) -> Json:
        printed = self.other.run("query", "slashing", "signing-info", pubkey, "--output", "json")
        return json.loads(printed)["val_signing_info"]

    def events(self, height: int, kind: str) -> list[dict[str, str]]:
        events = self.other.query(f"/block_results?height={height}")["finalize_block_events"] or []
        return [{attribute["key"]: attribute["value"] for attribute in event["attributes"]}
                for event in events if event["type"] == kind]

    def charged_misses(self, valcons: str, heights: range) -> set[int]:
        """The heights that the slashing module counted as missed. It judges a commit in the next block."""
        return {height for height in heights
                if any(event["address"] == valcons for event in self.events(height + 1, "liveness"))}

    def votes(self, pubkey: str, heights: range) -> dict[int, bool]:
        """Whether the commit has the key's vote, for each height at which the key is in the active set."""
        key, found = json.loads(pubkey)["key"], {}
        for height in heights:
            keys = [entry["pub_key"]["value"] for entry in self.other.query(f"/validators?height={height}")["validators"]]
            if key in keys:
                signatures = self.other.query(f"/commit?height={height}")["signed_header"]["commit"]["signatures"]
                found[height] = signatures[keys.index(key)]["block_id_flag"] != ABSENT
        return found
