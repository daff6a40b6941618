"""The machines of one cutover, laid out as the manual's command names them. See `stand-in`."""

import json
import os
import re
import shlex
import subprocess
import tempfile
from pathlib import Path
from typing import NamedTuple

from cluster import BINARY, ROOT, TIMEOUT, Cluster

SCRIPT = os.environ.get("COSIGNER_TEST_CUTOVER", str(ROOT / "deploy/cosigner-cutover"))
PAGES = {"node": "setup.md", "tmkms": "migrate.md", "horcrux": "migrate/horcrux.md"}
# The other signers take the command for tmkms, with their own machines, units and state files.
SIGNERS = {
    "kms": ((5,), "kms .kms/state/cosmoshub-4.json"),
    "cometkms": ((11, 12, 13), "cmkms .cmkms/priv/priv_validator_state.json"),
}
NODE = "10.0.0.1"
CONFIG = f"{NODE}/.gaia/config/config.toml"
KEY = f"{NODE}/.gaia/config/priv_validator_key.json"
STATE = f"{NODE}/.gaia/data/priv_validator_state.json"
PRECOMMITS = {
    "tmkms": '{"height": "%s", "round": "0", "step": 2, "block_id": null}',
    "horcrux": '{"height": "%s", "round": "0", "step": 3}',
}
CHANGES = (
    *("write_marker", "disable_unit", "block_unit", "move_shard", "horcrux_elect", "restart_without", "set_laddr"),
    *("stop_node", "save_state", "swap_key", "start_unit", "begin", "move_key", "enable_unit", "remove_marker"),
    *("withdraw", "restore_key", "restore_shard", "enable_without_start", "unblock_unit"),
)
STAND_INS = ("ssh", "systemctl", "systemd-path", "cosigner", "sudo", "runuser")
NOT_INSTALLED = ("awk", "curl", "find", "grep", "ip", "jq", "pgrep", "sed", "ss")
# Every key, shard and password contains this.
SECRET = "S3CRET"
KEY_TYPE = "tendermint/PrivKeyEd25519"
COMETBFT_PRECOMMIT = '{"height": "%s", "round": 0, "step": 3}'


def is_change(command: str) -> bool:
    return command.split()[1] in CHANGES


class Step(NamedTuple):
    """Identifies a remote command, however often a run has polled before it."""

    changes_before: int
    host: str
    function: str
    times: int

    def condition(self) -> str:
        return "is_step " + " ".join(map(str, self))


def label(commands: list[str]) -> list[Step]:
    steps: list[Step] = []
    changes = 0
    for command in commands:
        host, function = command.split()[:2]
        steps.append(Step(changes, host, function, 1 + sum(step[:3] == (changes, host, function) for step in steps)))
        changes += is_change(command)
    return steps


def documented_arguments(kind: str) -> str:
    page = (ROOT / "docs" / PAGES.get(kind, PAGES["tmkms"])).read_text()
    [block] = re.findall(r"(?s)cutover` runs it -->\n```sh\ncosigner cutover (.*?)\n```", page)
    arguments: str = block.replace("\\\n", "")
    if kind not in SIGNERS:
        return arguments
    hosts, unit_and_state = SIGNERS[kind]
    signers = " ".join(f"--signer root@10.0.0.{host} {unit_and_state}" for host in hosts)
    return re.sub(r"--signer \S+ \S+ \S+", signers, arguments.replace("--from tmkms", f"--from {kind}"))


class World:
    def __init__(self, cluster: Cluster, chain: str, kind: str) -> None:
        self.cluster, self.chain, self.kind = cluster, chain, kind
        self.dir = Path(tempfile.mkdtemp(dir=cluster.dir))
        self.address = cluster.record(chain)["address"]
        self.units: list[str] = []
        self.arguments = documented_arguments(kind).replace("cosmoshub-4", chain) + " --watch 1"

        (self.dir / "bin").mkdir()
        for name in STAND_INS + NOT_INSTALLED:
            (self.dir / "bin" / name).symlink_to(ROOT / "tests/cutover/stand-in")
        self.write("height", "100")
        self.add_cosigners()
        self.add_node(NODE, cluster.laddr)
        for host, unit, state in re.findall(r"--signer root@(\S+) (\S+) (\S+)", self.arguments):
            self.add_signer(host, unit, state)

    def add_cosigners(self) -> None:
        relay = {"chain_id": self.chain, "address": self.cluster.validator, "node": self.cluster.laddr}
        findings = [
            {"check": "disk_writes", "level": "problem", "text": "the disk is slow"},
            {"check": "signer_port", "level": "problem", "text": "chain other-1: refused"},
            {"check": "signer_port", "level": "warning", "text": f"chain {self.chain}: unverified"},
            {"check": "signer_port", "level": "ok", "text": "verified", "relay": relay},
        ]
        for number, home in enumerate(self.cluster.homes, 11):
            self.write(f"10.0.0.{number}/home", str(home))
            self.write(f"10.0.0.{number}/doctor.reply", json.dumps({"findings": findings}))

    def add_node(self, host: str, laddr: str) -> None:
        laddr = "" if self.kind == "node" else laddr
        rpc = self.cluster.serve(lambda: self.read(f"{host}/rpc.reply").replace("HEIGHT", self.read("height")))
        self.write(
            CONFIG.replace(NODE, host),
            f'priv_validator_key_file = "config/priv_validator_key.json"\npriv_validator_laddr = "{laddr}"\n'
            f'[rpc]\nladdr = "tcp://{rpc}"\n[p2p]\nladdr = "tcp://127.0.0.1:26656"\n',
        )
        status = {"node_info": {"network": self.chain}, "sync_info": {"latest_block_height": "HEIGHT"}}
        self.write(f"{host}/rpc.reply", json.dumps({"result": status | {"validator_info": {"address": self.address}}}))
        if self.kind == "node":
            self.write(KEY, json.dumps({"address": self.address, "priv_key": {"type": KEY_TYPE, "value": SECRET}}))
            self.add_signer(NODE, "gaiad", ".gaia/data/priv_validator_state.json")
            pid = self.cluster.spawn("sleep", "600", log=self.dir / NODE / ".gaia/data/LOG", as_service=True)
            self.write(f"{NODE}/units/gaiad/MainPID", str(pid))
            self.cluster.voter.is_running = lambda: self.read(f"{self.units[0]}/ActiveState") == "active"

    def add_unit(self, unit: str) -> None:
        self.write(f"{unit}/ActiveState", "active")
        self.write(f"{unit}/UnitFileState", "enabled")

    def add_signer(self, host: str, name: str, state: str) -> None:
        unit, precommit = f"{host}/units/{name}", PRECOMMITS.get(self.kind, COMETBFT_PRECOMMIT)
        self.units.append(unit)
        self.add_unit(unit)
        (self.dir / host / "system").mkdir(exist_ok=True)
        self.write(f"{host}/{state}", precommit % 100)
        if self.kind == "horcrux":
            # Only the second file advances, so a cutover that ignores it activates too low.
            state = state.replace("priv_validator", "share_sign")
            self.write(f"{host}/{state}", precommit % 100)
            self.add_horcrux(host, unit)
        if self.kind == "kms":
            self.write(f"{unit}/WorkingDirectory", f"{self.dir}/{host}/.kms")
            keys = f"keys:\n  - backend: pkcs11\n    pin: {SECRET}\n"
            self.write(f"{host}/.kms/kms.yaml", f"chains:\n  - id: {self.chain} # {SECRET}\n{keys}")
        if self.kind == "cometkms":
            self.write(f"{unit}/ExecStart", f"{{ argv[]=cmkms start --home {self.dir}/{host}/.cmkms ; pid=1 }}")
        if self.kind == "tmkms":
            self.write(
                f"{unit}/ExecStart", f"{{ argv[]=tmkms start -c {self.dir}/{host}/tmkms.toml {SECRET} ; pid=1 }}"
            )
            self.write(
                f"{host}/tmkms.toml",
                f'[[chain]]\nid = "{self.chain}" # {SECRET}\nstate_file = "{self.dir}/{host}/{state}"\n'
                f'[[validator]]\nchain_id = "{self.chain}"\nnote = """\nchain_id = "{SECRET}"\n"""\n'
                '[[providers.softsign]]\npath = "/keys/shared.key"\n'
                f'[[providers.yubihsm]]\nauth = {{ key = 1, password = "{SECRET}" }}\nid = "{SECRET}"\n',
            )
        self.write(f"{unit}/sign", f"printf '{precommit}' $height >\"$WORLD/{host}/{state}\"")

    def add_horcrux(self, host: str, unit: str) -> None:
        cosigners = "".join(f"  - shardID: {n}\n    p2pAddr: tcp://10.0.0.1{n}:2222\n" for n in (1, 2, 3))
        nodes = f"chainNodes:\n- privValAddr: {self.cluster.laddr}\n"
        self.write(f"{host}/.horcrux/config.yaml", f'thresholdMode:\n  cosigners:\n{cosigners}{nodes}grpcAddr: ""\n')
        self.write(f"{unit}/ExecStart", f"{{ argv[]=horcrux start --home {self.dir}/{host}/.horcrux ; pid=1 }}")
        self.write(f"{host}/shard", f".horcrux/{self.chain}_shard.json")
        self.write(self.shard(host), json.dumps({"privateShard": SECRET, "id": int(host[-1])}))

    def shard(self, host: str) -> str:
        return f"{host}/{self.read(f'{host}/shard')}"

    def signer_files(self) -> dict[Path, bytes]:
        """What an abort must restore."""
        patterns = "*/system/*/*", "*/units/*/UnitFileState", "**/*_shard.json", "**/config.*ml", "*/.gaia/cosigner-*"
        files = (file for pattern in (*patterns, KEY, "*/.gaia/old-signer/*") for file in self.dir.glob(pattern))
        return {file: file.read_bytes().strip() for file in files if "at-start" not in file.parts}

    def abort(self, code: int = 0, says: str = "") -> list[str]:
        arguments = self.arguments
        self.arguments += " --abort"
        try:
            return self.run(code, says)
        finally:
            self.arguments = arguments

    def read(self, path: str) -> str:
        return (self.dir / path).read_text().strip()

    def write(self, path: str, text: str) -> None:
        (self.dir / path).parent.mkdir(parents=True, exist_ok=True)
        (self.dir / path).write_text(text)

    def edit(self, path: str, old: str, new: str) -> None:
        assert old in self.read(path)
        self.write(path, self.read(path).replace(old, new))

    def retype(self, old: str, new: str) -> None:
        assert old in self.arguments
        self.arguments = self.arguments.replace(old, new)

    def run(self, code: int = 0, says: str = "", before: str = "", after: str = "") -> list[str]:
        """Runs the command, and returns its remote commands. ssh evaluates `before` and `after` around each."""
        self.write("commands", "")
        self.write("replies", "")
        env = self.cluster.env | {"WORLD": str(self.dir), "BINARY": str(BINARY), "BEFORE": before, "AFTER": after}
        env["CHANGES"] = " ".join(CHANGES)
        env["PATH"] = f"{self.dir}/bin:{env['PATH']}"
        command = ["sh", "-c", 'SCRIPT_PID=$$ exec "$@"', "sh", SCRIPT, *shlex.split(self.arguments)]
        result = subprocess.run(command, env=env, input="", capture_output=True, text=True, timeout=TIMEOUT)
        output = result.stdout + result.stderr
        assert result.returncode == code and says in output, f"expected {says!r}, got {result.returncode}:\n{output}"
        assert SECRET not in self.read("replies")
        self.output = output
        return self.read("commands").splitlines()

    def changes_nothing(self, code: int, says: str) -> None:
        commands = self.run(code, says)
        assert not any(map(is_change, commands)), commands

    def finish(self, keeps_key: bool = False) -> list[str]:
        """Runs the command, and checks that the key was activated at the old signer's last vote."""
        commands = self.run(0, "have signed a vote")
        height = self.read("height")
        assert self.cluster.voter.activated_at == {"height": int(height), "round": 0, "step": 3}, height
        assert not list(self.dir.glob("*/.gaia/cosigner-*"))
        self.check_retired()

        if self.kind == "node":
            assert f'priv_validator_laddr = "{self.cluster.laddr}"' in self.read(CONFIG.replace(".gaia", "at-start"))
            keys = self.dir.glob(KEY.replace(".gaia", "at-start"))
            assert any(SECRET in key.read_text() for key in keys) == keeps_key
            assert height in self.read(STATE.replace(".gaia", "at-start"))
            assert self.address in self.read(KEY if keeps_key else KEY.replace("config", "old-signer"))
        return commands

    def check_retired(self) -> None:
        for unit in self.units:
            host, _, name = unit.split("/")
            state = self.read(f"{unit}/ActiveState"), self.read(f"{unit}/UnitFileState")
            blocks = [file.read_text() for file in self.dir.glob(f"{host}/system/{name}.service.d/*.conf")]
            if self.kind == "node":
                assert state == ("active", "enabled") and not blocks
            elif state != ("inactive", "masked"):
                assert state == ("inactive", "disabled") and "ConditionPathExists=!/" in blocks[0]
            if self.kind == "horcrux":
                self.check_shard_moved(host)
                assert "\n- privValAddr" not in self.read(f"{host}/.horcrux/config.yaml")

    def check_shard_moved(self, host: str) -> None:
        shard = self.dir / self.shard(host)
        moved = shard.parent / "old-signer" / shard.name
        assert not shard.exists() and SECRET in moved.read_text() and str(moved) in self.output


class SharedHorcrux(World):
    """Three nodes, and a Horcrux that has a second chain and keeps its shards in `keyDir`."""

    OTHER_NODE = "- privValAddr: tcp://127.0.0.1:9\n"

    def __init__(self, cluster: Cluster, chain: str) -> None:
        super().__init__(cluster, chain, "horcrux")
        self.hosts = [unit.split("/")[0] for unit in self.units]
        self.write("leader", "1")
        for host in self.hosts:
            self.write(f"{host}/keys/juno-1_shard.json", SECRET)
            (self.dir / self.shard(host)).rename(self.dir / host / f"keys/{chain}_shard.json")
            self.write(f"{host}/shard", f"keys/{chain}_shard.json")
            self.edit(
                f"{host}/.horcrux/config.yaml", "grpcAddr", f"{self.OTHER_NODE}keyDir: {self.dir}/{host}/keys\ngrpcAddr"
            )

        for node in "10.0.0.2", "10.0.0.3":
            laddr = f"tcp://{cluster.reserve_address()}"
            self.add_node(node, laddr)
            self.arguments += f" --node root@{node} .gaia"
            for host in self.hosts:
                self.edit(
                    f"{host}/.horcrux/config.yaml", "chainNodes:", f'chainNodes:\n- privValAddr: "{laddr}" # {node}'
                )
                report = json.loads(self.read(f"{host}/doctor.reply"))
                last = report["findings"][-1]
                report["findings"].append(last | {"relay": last["relay"] | {"node": laddr}})
                self.write(f"{host}/doctor.reply", json.dumps(report))

    def check_retired(self) -> None:
        self.check_other_chain()
        for host, unit in zip(self.hosts, self.units):
            self.check_shard_moved(host)
            assert (self.dir / unit / "keyless").exists() and self.read(f"{unit}/ActiveState") == "active"
            assert re.findall(r"(?m)^- privValAddr.*\n", self.read(f"{host}/.horcrux/config.yaml")) == [self.OTHER_NODE]

    def check_other_chain(self) -> None:
        assert not [*self.dir.glob("quorum-lost"), *self.dir.glob("leader-stopped"), *self.dir.glob("*/system/*")]
        assert len(list(self.dir.glob("*/keys/juno-1_shard.json"))) == 3
