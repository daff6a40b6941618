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
PAGES = {"node": "setup.md", "tmkms": "migrate.md"}
# The other signers take the command for tmkms, with their own machines, units and state files.
SIGNERS = {
    "horcrux": ((11, 12, 13), "horcrux .horcrux/state/cosmoshub-4_priv_validator_state.json"),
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
CHANGES = ("write_marker", "disable_unit", "set_laddr", "begin", "move_key", "enable_unit", "remove_marker")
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
    [block] = re.findall(r"(?s)cutover` runs it -->\n```sh\ncosigner-cutover (.*?)\n```", page)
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
        for name in ("ssh", "systemctl", "cosigner", "sudo", "runuser"):
            (self.dir / "bin" / name).symlink_to(ROOT / "tests/cutover/stand-in")
        self.write("height", "100")
        self.add_cosigners()
        self.add_node()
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

    def add_node(self) -> None:
        laddr = "" if self.kind == "node" else self.cluster.laddr
        self.write(
            CONFIG,
            f'priv_validator_key_file = "config/priv_validator_key.json"\npriv_validator_laddr = "{laddr}"\n'
            f'[rpc]\nladdr = "tcp://{self.cluster.serve_file(self.dir / NODE / "rpc.reply")}"\n[p2p]\nladdr = "tcp://127.0.0.1:26656"\n',
        )
        self.write(f"{NODE}/rpc.reply", json.dumps({"result": {"validator_info": {"address": self.address}}}))
        if self.kind == "node":
            self.write(KEY, json.dumps({"address": self.address}))
            self.add_signer(NODE, "gaiad", ".gaia/data/priv_validator_state.json")
            pid = self.cluster.spawn("sleep", "600", log=self.dir / NODE / ".gaia/data/LOG", as_service=True)
            self.write(f"{NODE}/units/gaiad/MainPID", str(pid))

    def add_unit(self, unit: str) -> None:
        self.write(f"{unit}/ActiveState", "active")
        self.write(f"{unit}/UnitFileState", "enabled")

    def add_signer(self, host: str, name: str, state: str) -> None:
        unit, precommit = f"{host}/units/{name}", PRECOMMITS.get(self.kind, COMETBFT_PRECOMMIT)
        self.units.append(unit)
        self.add_unit(unit)
        self.write(f"{host}/{state}", precommit % 100)
        if self.kind == "horcrux":
            # Only the second file advances, so a script that ignores it activates too low.
            state = state.replace("priv_validator", "share_sign")
            self.write(f"{host}/{state}", precommit % 100)
            cosigners = "  - p2pAddr: tcp://horcrux:2222\n" * 3
            self.write(f"{host}/.horcrux/config.yaml", f"thresholdMode:\n  cosigners:\n{cosigners}")
        if self.kind == "kms":
            self.write(f"{unit}/WorkingDirectory", f"{self.dir}/{host}/.kms")
            self.write(f"{host}/.kms/kms.yaml", f"chains:\n  - id: {self.chain}\n")
        if self.kind == "cometkms":
            self.write(f"{unit}/ExecStart", f"{{ argv[]=cmkms start --home {self.dir}/{host}/.cmkms ; pid=1 }}")
        if self.kind == "tmkms":
            self.write(f"{unit}/ExecStart", f"{{ argv[]=tmkms start -c {self.dir}/{host}/tmkms.toml ; pid=1 }}")
            chain = f'[[chain]]\nid = "{self.chain}"\nstate_file = "{self.dir}/{host}/{state}"\n'
            self.write(f"{host}/tmkms.toml", f'{chain}[[validator]]\nchain_id = "{self.chain}"\n')
        self.write(f"{unit}/sign", f"printf '{precommit}' $height >\"$WORLD/{host}/{state}\"")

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
        """Runs the script, and returns its remote commands. ssh evaluates `before` and `after` around each."""
        self.write("commands", "")
        env = self.cluster.env | {"WORLD": str(self.dir), "BINARY": str(BINARY), "BEFORE": before, "AFTER": after}
        env["CHANGES"] = " ".join(CHANGES)
        env["PATH"] = f"{self.dir}/bin:{env['PATH']}"
        command = ["sh", "-c", 'SCRIPT_PID=$$ exec "$@"', "sh", SCRIPT, *shlex.split(self.arguments)]
        result = subprocess.run(command, env=env, input="", capture_output=True, text=True, timeout=TIMEOUT)
        output = result.stdout + result.stderr
        assert result.returncode == code and says in output, f"expected {says!r}, got {result.returncode}:\n{output}"
        return self.read("commands").splitlines()

    def changes_nothing(self, code: int, says: str) -> None:
        commands = self.run(code, says)
        assert not any(map(is_change, commands)), commands

    def finish(self, keeps_key: bool = False) -> list[str]:
        """Runs the script, and checks that the key is active at the old signer's last vote."""
        commands = self.run()
        height, record = self.read("height"), self.cluster.record(self.chain, len(self.cluster.homes) // 2)
        assert record["key_state"] == "active", record
        assert record["watermark"] == {"height": int(height), "round": 0, "step": 3}, (height, record)
        assert not list(self.dir.glob(f"{NODE}/.gaia/*.unfinished"))
        for unit in self.units:
            state = self.read(f"{unit}/ActiveState"), self.read(f"{unit}/UnitFileState")
            assert state == (("active", "enabled") if self.kind == "node" else ("inactive", "disabled"))

        if self.kind == "node":
            assert f'priv_validator_laddr = "{self.cluster.laddr}"' in self.read(CONFIG.replace(".gaia", "at-start"))
            for path, content in (KEY, self.address), (STATE, height):
                assert (self.dir / path.replace(".gaia", "at-start")).exists() == keeps_key
                assert content in self.read(path if keeps_key else f"{NODE}/.gaia/old-signer/{Path(path).name}")
        return commands
