"""A chain of two CometBFT nodes. The cluster signs for "ours"; "other" can commit blocks alone."""

import calendar
import json
import re
import time

import slow_signer
from tools import HUB, ScenarioError, get, run, spawn

ABSENT = 1  # A `block_id_flag`.

class Chain:
    def __init__(self, work, cometbft, number):
        self.id, self.cometbft, self.has_rpc, self.nodes = f"day-{number}", cometbft, False, {}
        self.homes = {"ours": work / self.id / "node0", "other": work / self.id / "node1"}
        port = 26000 + 100 * number
        self.validator, self.rpc = f"tcp://{HUB}:{port + 59}", f"{HUB}:{port + 57}"
        run(cometbft, "testnet", "--v", 2, "--o", work / self.id, "--home", self.homes["ours"])
        self.key_file = self.homes["ours"] / "config/priv_validator_key.json"
        self.address = json.loads(self.key_file.read_text())["address"]
        other = run(cometbft, "show-node-id", "--home", self.homes["other"]).split()[-1]
        self.configure("other", "", port + 56, f"tcp://{self.rpc}", f"tcp://{HUB}:{port + 60}")
        self.configure("ours", f"{other}@{HUB}:{port + 56}", port + 46, "", self.validator)
        self.other_key = self.homes["other"] / "config/priv_validator_key.json"
        slow_signer.start(work, self.id, self.other_key, port + 60, port + 61)

    def configure(self, node, peers, p2p_port, rpc, signer):
        genesis, config = (self.homes[node] / "config" / name for name in ("genesis.json", "config.toml"))
        genesis.write_text(json.dumps({**json.loads(genesis.read_text()), "chain_id": self.id}))
        text = config.read_text().replace("tcp://127.0.0.1:26657", rpc)
        config.write_text(text.replace("tcp://0.0.0.0:26656", f"tcp://{HUB}:{p2p_port}"))
        # The other node decides a block alone. Our precommit gets into it only during `timeout_commit`.
        self.set(node, timeout_commit="650ms", timeout_propose="1s", peer_gossip_sleep_duration="25ms",
                 flush_throttle_timeout="10ms", proxy_app="kvstore", indexer="null", pex=False,
                 persistent_peers=peers, priv_validator_laddr=signer, log_level="error")

    def set(self, node, **settings):
        config = self.homes[node] / "config/config.toml"
        text = config.read_text()
        for name, value in settings.items():
            text = re.sub(rf"(?m)^{name} = .*", f"{name} = {json.dumps(value)}", text)
        config.write_text(text)

    def start(self, node):
        self.nodes[node] = spawn(self.homes[node].with_name(f"{node}.log"), self.cometbft, "node", "--home", self.homes[node])

    def shift_voting_power(self):
        """Gives the other node 95 % of the power. Both begin with half, so that no block is lost at the start."""
        key = json.loads(self.other_key.read_text())["pub_key"]["value"]
        if self.query("/broadcast_tx_sync?tx=0x" + f"val=ed25519!{key}!19".encode().hex())["code"]:
            raise ScenarioError(f"{self.id} refuses to change the power")

    def query(self, path):
        return json.loads(get(self.rpc, path)[1])["result"]

    def top(self):
        """The highest height whose votes are final: the next block has them."""
        return int(self.query("/status")["sync_info"]["latest_block_height"]) - 1

    def block(self, height):
        """When a height was decided, and whether our precommit is absent. A nil vote counts as present."""
        votes = self.query(f"/commit?height={height}")["signed_header"]["commit"]["signatures"]
        votes = {vote["validator_address"]: vote for vote in votes if vote["block_id_flag"] != ABSENT}
        stamp = next(vote["timestamp"] for address, vote in votes.items() if address != self.address)
        at = calendar.timegm(time.strptime(stamp[:19], "%Y-%m-%dT%H:%M:%S")) + float("0" + stamp[19:-1])
        return at, self.address not in votes

    def missing_precommits(self):
        top = self.top()
        is_lacking = top < 3 or any(self.block(height)[1] for height in (top - 1, top))
        return is_lacking and f"{self.id} lacks our precommits at {top}"
