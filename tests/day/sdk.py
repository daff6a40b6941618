"""`scripts/day --sdk`: an operator follows the manual through a validator's life on a Cosmos SDK chain.

Each story has its own chain and a new 2-of-3 cluster. It ends by comparing the blocks that the slashing module counted
as missed with the commits, and with the outages that the story caused.
"""

import json
import re
import shlex
import shutil
import time
from collections.abc import Callable
from datetime import datetime
from pathlib import Path

from hosts import Desk, Host, Terminal, install
from manual import PAGES, quote
from sdk_chain import CHAIN_ID, RPC, SIGNER, STAKE, Json, Node, SdkChain
from tools import HUB, READ_ERRORS, ScenarioError, get, wait_until
from verdict import ranges

YES = (r"\[y/N\] $", "y")
CONFIRM = (r"\[y/N\]: $", "y")
NEW_CHAIN_ID = "cosmoshub-5"
# The blocks that a validator must sign after each event.
STEADY_BLOCKS = 5
# After the node has caught up, the height in progress and the next one may still lack its vote.
REJOIN_BLOCKS = 2
STANDING_FINDINGS = {"jail_near", "not_in_set", "tombstoned"}

# The manual leaves the details of these commands to the chain's own documentation.
GENTX = f'gaiad genesis gentx operator {STAKE}uatom --chain-id {CHAIN_ID} --pubkey "$(cat pubkey.json)"'
SIGNING_INFO = 'gaiad query slashing signing-info "$(cat pubkey.json)"'
WRITE_VALIDATOR_JSON = f"""cat >validator.json <<END
{{
  "pubkey": $(cat pubkey.json),
  "amount": "{STAKE}uatom",
  "moniker": "my-validator",
  "commission-rate": "0.05",
  "commission-max-rate": "0.20",
  "commission-max-change-rate": "0.01",
  "min-self-delegation": "1"
}}
END"""

def status(host: Host) -> Json:
    return json.loads(get(host.ops, "/status")[1])

def expect(is_true: object, what: str) -> None:
    if not is_true:
        raise ScenarioError(f"expected that {what}")

class Operator:
    def __init__(self, work: Path, sdkd: str) -> None:
        install(work)
        self.work, self.sdkd, self.desk = work, sdkd, Desk(work, HUB)
        self.hosts = [Host(work, number) for number in (1, 2, 3)]
        self.transcript = open(work / "transcript.log", "w", buffering=1)
        self.chain: SdkChain
        self.pubkey = self.valcons = ""

        gaiad = work / "bin/gaiad"
        gaiad.write_text(f'#!/bin/sh\nexec {shlex.quote(sdkd)} "$@" --home "$PWD/.gaia"\n')
        gaiad.chmod(0o755)

    def type(self, place: Desk | Host, line: str, *answers: tuple[str, str]) -> str:
        self.transcript.write(f"\n{time.strftime('%T', time.gmtime())} {place.name}# {line}\n")
        return Terminal(place, line, self.transcript.write).finish(*answers)

    def transact(self, words: str, account: str = "operator") -> Json:
        command = f"gaiad {words} --from {account} --chain-id {CHAIN_ID} --fees 5000uatom"
        return self.chain.outcome(self.type(self.desk, command, CONFIRM))

    def approve(self, host: Host) -> None:
        self.type(host, quote("migrate", "cosigner approve"), YES)

    def new_chain(self, name: str, other_stake: int, window: int) -> SdkChain:
        self.chain = SdkChain(self.sdkd, self.work / name, other_stake, window)
        (self.desk.disk / "root/.gaia").symlink_to(self.chain.ours.home)
        return self.chain

    def clear(self) -> None:
        """Returns the machines to their state before the story."""
        self.chain.stop()
        for host in self.hosts:
            host.stop()
        for host in self.hosts:
            self.type(host, "rm -r /var/lib/cosigner && find /run/cosigner -mindepth 1 -delete")
        self.type(self.desk, "find . -mindepth 1 -delete")

    def until_all(self, what: str, predicate: Callable[[Json], object]) -> None:
        wait_until(what, lambda: [host.cosigner("status") for host in self.hosts if not predicate(status(host))][:1])
        self.transcript.write(f"\n({what})\n{self.hosts[0].cosigner('status')}")

    def start_cluster(self) -> None:
        """Copies and starts the home directories on the desk. The process tests cover the backups of that step."""
        self.type(self.desk, re.sub(r".*cosigner backup.*\n", "", quote("setup", "scp -rp")))
        for host in self.hosts:
            self.type(host, quote("setup", "chown"))
            host.start()
        self.wait_for_cluster()

    def wait_for_cluster(self) -> None:
        self.until_all("the cluster is complete", lambda reported: not reported.get("fence") and reported["leader_id"]
                       and all(member["connected"] for member in reported["members"]))

    def change_settings(self, edit: Callable[[str], str]) -> None:
        for host in self.hosts:
            host.settings.write_text(edit(host.settings.read_text()))
            self.type(host, quote("operation", "cosigner reload"))

    def start_keyless_cluster(self) -> None:
        self.type(self.desk, quote("members-first", "--members-only"))
        self.start_cluster()

    def generate_key(self) -> None:
        self.type(self.hosts[0], f"{quote('members-first', 'cosigner keygen')} --rpc http://{RPC}")
        self.until_all("all have the key", lambda reported: reported["chains"] and not reported.get("fence"))
        self.chain.ours.configure({"priv_validator_laddr": SIGNER})
        self.fetch_pubkey()

    def fetch_pubkey(self) -> None:
        self.type(self.desk, quote("validator", "cosigner address"))
        self.pubkey = (self.desk.disk / "root/pubkey.json").read_text().strip()
        self.valcons = re.findall(r"cosmosvalcons1\w+", self.hosts[0].cosigner("address"))[0]

    def check_placeholder(self) -> None:
        key = json.loads(self.pubkey)["key"]
        expect(key not in self.chain.ours.run("comet", "show-validator"), "`show-validator` prints a placeholder")
        expect(self.valcons not in self.chain.ours.run("comet", "show-address"), "`show-address` prints a placeholder")
        expect(key in self.chain.ours.run("status", "--node", f"tcp://{self.chain.ours.rpc}"), "`status` prints our key")

    def check_misses(self, label: str, first: int, outage: range = range(0)) -> set[int]:
        """Fails if a block from height `first` on was missed outside `outage`. Returns the missed heights."""
        heights = range(first, self.chain.height() - 1)
        votes, charged = self.chain.votes(self.pubkey, heights), self.chain.charged_misses(self.valcons, heights)
        absent = {height for height, is_present in votes.items() if not is_present}
        print(f"  {label}: in the set at {ranges(votes)}, absent at {ranges(absent)}, "
              f"counted as missed at {ranges(charged)}")

        expect(len(votes) - len(absent) >= STEADY_BLOCKS - 2, "the validator has voted")
        expect(charged <= absent, "the slashing module counts only absent votes")
        for height in sorted(absent.difference(outage))[:3]:
            print(self.hosts[0].cosigner("explain", height, "--chain-id", self.chain.id))
        expect(absent <= set(outage), f"votes are absent only during the outage ({ranges(outage)})")
        return charged

    def check_counter(self, expected: int) -> None:
        counter = int(self.chain.signing_info(self.pubkey).get("missed_blocks_counter", 0))
        expect(counter == expected, f"the slashing module's counter is {expected}, not {counter}")
        self.check_standing("active", missed_blocks=counter, allowed_missed_blocks=self.chain.allowed_misses,
                            window=self.chain.window)

    def check_standing(self, state: str, finding: str | None = None, **fields: int) -> None:
        """Every cosigner must report this standing. Only a jailed validator may be told to unjail."""
        def is_reported(reported: Json) -> bool:
            standing, found = reported["chains"][0].get("standing", {}), findings(reported)
            advises_unjail = any("unjail" in entry["remedy"] for entry in found.values())
            return (standing.items() >= {"state": state, **fields}.items() and advises_unjail == (state == "jailed")
                    and (finding in found if finding else not STANDING_FINDINGS & found.keys()))

        self.until_all(f"all report {state} {fields or ''}", is_reported)

def findings(reported: Json) -> dict[str, Json]:
    return {finding["word"]: finding for finding in reported["findings"]}

def replace_state_file(node: Node) -> None:
    """Some snapshots lack the node's state file."""
    state_file = node.home / "data/priv_validator_state.json"
    state_file.unlink()
    node.start()
    expect(node.process and node.process.wait(60) and state_file.name in node.log.read_text(), "the node needs the file")
    state_file.write_text(re.findall(r'`({"height".*?})`', PAGES["chain-halts"])[0])

def change_chain_id(day: Operator) -> None:
    chain, (first, second, _) = day.chain, day.hosts
    old, new = {"juno-1": CHAIN_ID}, {"juno-2": NEW_CHAIN_ID}
    day.type(first, quote("chains", "chain rename", old | new), YES)
    day.approve(second)
    day.until_all("all have both IDs", lambda reported: len(reported["chains"]) == 2 and not reported.get("fence"))
    chain.pass_blocks(STEADY_BLOCKS)
    day.check_misses("chain rename", 1)

    chain.stop()
    initial_height = chain.export_to(NEW_CHAIN_ID)
    replace_state_file(chain.ours)

    day.type(first, quote("chains", "chain remove --chain-id juno-1", old), YES)
    day.approve(second)
    day.until_all("all have only the new ID", lambda reported: not reported.get("fence")
                  and [served["id"] for served in reported["chains"]] == [NEW_CHAIN_ID])
    begin = quote("chains", "begin --chain-id juno-2", new)
    day.type(first, begin, YES)
    day.approve(second)

    chain.start()
    chain.reach(initial_height + STEADY_BLOCKS + 1)
    day.check_misses("new chain ID", initial_height)
    day.check_counter(0)

def genesis(day: Operator) -> None:
    """A DKG key is in the genesis file. With a third of the power, it is needed for every block."""
    chain = day.new_chain("genesis", other_stake=2 * STAKE, window=100)
    day.start_keyless_cluster()
    day.generate_key()
    placeholder = json.loads(chain.ours.key_file.read_text())["pub_key"]["value"]
    chain.ours.run("genesis", "gentx", "operator", f"{STAKE}uatom", "--chain-id", CHAIN_ID,
                   "--output-document", chain.directory / "wrong.json")
    expect(placeholder in (chain.directory / "wrong.json").read_text(), "`gentx` defaults to the placeholder")

    day.type(day.desk, GENTX)
    chain.collect_gentxs()
    chain.start()
    chain.reach(STEADY_BLOCKS + 2)
    day.check_placeholder()
    day.check_misses("gentx", 1)
    day.check_counter(0)
    change_chain_id(day)

def register(day: Operator, account: str) -> int:
    """Registers the key in pubkey.json, and returns the height of the transaction."""
    day.chain.wait_for_our_node()
    day.type(day.desk, WRITE_VALIDATOR_JSON)
    created = day.transact("tx staking create-validator validator.json", account)
    expect(created["code"] == 0, f"the validator is created: {created['log']}")
    return created["height"]

def create_validator(day: Operator, account: str = "operator") -> None:
    chain = day.chain
    day.check_standing("not_registered", "not_in_set")
    height = register(day, account)
    chain.reach(height + 3 + STEADY_BLOCKS)
    expect(min(chain.votes(day.pubkey, range(1, chain.height()))) == height + 2, "it joins after two blocks")
    day.check_misses("create-validator", 1)
    day.check_counter(0)

def jail(day: Operator) -> None:
    """A DKG key joins a running chain. Its node is stopped until the validator is jailed."""
    chain = day.new_chain("jail", other_stake=9 * STAKE, window=20)
    chain.collect_gentxs()
    day.start_keyless_cluster()
    day.generate_key()
    chain.start()
    create_validator(day)

    # The other node commits alone, so only the next block shows that our vote has arrived.
    last_voted = chain.height()
    chain.reach(last_voted + 1)
    chain.ours.stop()
    day.check_standing("active", "jail_near")
    wait_until("the validator is jailed", lambda: chain.other.query("/validators")["total"] != "1", 120)
    left = chain.height()
    printed = day.type(day.desk, SIGNING_INFO)
    jailed_until = datetime.fromisoformat(re.findall(r'jailed_until: "(.+)"', printed)[0])
    day.check_standing("jailed", "not_in_set", jailed_until=int(jailed_until.timestamp()))

    chain.ours.start()
    chain.wait_for_our_node()
    wait_until("the jail time is over", lambda: chain.time() < jailed_until, 120)
    unjailed = day.transact("tx slashing unjail")
    expect(unjailed["code"] == 0, f"the validator is unjailed: {unjailed['log']}")
    chain.reach(unjailed["height"] + 3 + STEADY_BLOCKS)

    charged = day.check_misses("jail", 1, outage=range(last_voted + 1, left + 1))
    expect(len(charged) > chain.allowed_misses, "the outage has used up the allowance")
    day.check_misses("unjail", unjailed["height"])
    day.check_counter(0)

def cut_over(day: Operator) -> range:
    """Moves the node's key to a new cluster. Returns the heights that may lack a vote."""
    chain, (first, second, _) = day.chain, day.hosts
    day.type(day.desk, quote("setup", "scp -p"))
    day.type(day.desk, quote("setup", "split-key", {"10.0.0.2:26657": RPC, "noise://RELAY_ID@10.0.0.1:26661": "tcp://10.0.0.1:26659"}))
    day.start_cluster()
    day.fetch_pubkey()
    chain.ours.configure({"priv_validator_laddr": SIGNER})

    chain.ours.stop()
    state = json.loads((chain.ours.home / "data/priv_validator_state.json").read_text())
    day.type(first, quote("migrate", "cosigner begin"))
    day.approve(second)
    for words in ("mkdir -m 0700 .gaia", "cp -p .gaia", "mv -b .gaia"):
        day.type(day.desk, quote("migrate", words))
    chain.ours.start()
    chain.wait_for_our_node()
    # The node may have stopped before it sent its last vote.
    return range(int(state["height"]), chain.height() + REJOIN_BLOCKS + 1)

def start_over(day: Operator) -> None:
    """Replaces a tombstoned validator with a new one on the same cluster."""
    day.chain.ours.stop()
    day.type(day.hosts[0], quote("chains", "chain remove", {"osmosis-1": CHAIN_ID}), YES)
    day.approve(day.hosts[1])
    day.until_all("none has the chain", lambda reported: not reported["chains"])
    for host in day.hosts:
        host.stop()
        day.type(host, f"sudo -u cosigner cosigner member drop-key {CHAIN_ID}", ("to continue: $", CHAIN_ID))
        host.start()
    day.wait_for_cluster()

    day.generate_key()
    day.chain.ours.start()
    create_validator(day, "successor")
    day.until_all("none blames the new key", lambda reported: "double_sign_evidence" not in findings(reported))

def tombstone(day: Operator) -> None:
    """A validator migrates from its key file. Later, somebody starts an old node that still has the file."""
    chain = day.new_chain("tombstone", other_stake=3 * STAKE, window=100)
    chain.collect_gentxs()
    old = chain.add_node("old", 26636)
    shutil.copy(chain.ours.key_file, old.key_file)
    chain.start()
    # A validator from the genesis file could miss the first blocks, because the other node does not wait for it.
    day.type(day.desk, "gaiad comet show-validator >pubkey.json")
    chain.reach(register(day, "operator") + STEADY_BLOCKS)

    outage = cut_over(day)
    chain.reach(outage.stop + STEADY_BLOCKS + 1)
    day.check_placeholder()
    day.check_counter(len(day.check_misses("cutover", 1, outage)))

    # By default, the chain check often suspends the key in time. This story needs the double sign.
    day.change_settings(lambda text: text.replace("\n[[chain]]\n", '\n[[chain]]\nchain_check = "warn"\n'))
    old.start()
    wait_until("the validator has left the set", lambda: chain.other.query("/validators")["total"] != "1", 180)
    old.stop()
    expect("tombstoned: true" in day.type(day.desk, SIGNING_INFO), "the validator is tombstoned")
    day.until_all("all know of the double sign", lambda reported: "double_sign_evidence" in findings(reported))
    day.check_standing("tombstoned", "tombstoned")
    expect(day.transact("tx slashing unjail")["code"] != 0, "a tombstoned validator cannot be unjailed")
    day.check_misses("tombstone", outage.stop)

    for host in day.hosts:
        host.stop()
    for host in day.hosts:
        host.start()
    day.wait_for_cluster()
    day.check_standing("tombstoned", "tombstoned")

    start_over(day)

STORIES: dict[str, Callable[[Operator], None]] = {"genesis": genesis, "jail": jail, "tombstone": tombstone}

def run_scenario(work: Path, sdkd: str, names: list[str]) -> int:
    day, start = Operator(work, sdkd), time.monotonic()
    for name in names or STORIES:
        print(f"second {time.monotonic() - start:3.0f}: {name}")
        try:
            STORIES[name](day)
            day.clear()
        except READ_ERRORS as error:
            print(f"FAILED {name}: {error!s:.4000}")
            return 1
    print(f"second {time.monotonic() - start:3.0f}: no block was missed outside the cutover and the outage")
    return 0
