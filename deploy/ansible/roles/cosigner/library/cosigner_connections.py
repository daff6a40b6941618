"""Gives a running cosigner a [[validator]] table for each of `relays`, and reloads it.

The cosigner also edits cosigner.toml, so tables are recognized by their values instead of by marker comments. A new
file replaces the current one only after the binary has parsed it, and found no difference but the intended tables.

Returns `cosigner`, which describes the cosigner for cosigner_relay. Without `relays`, it changes nothing.
"""

from __future__ import annotations

import json
import os
import re
import tempfile
from pathlib import Path
from typing import Any, NamedTuple

from ansible.module_utils.basic import AnsibleModule

STRING = r"""("[^"\n]*"|'[^'\n]*')"""


class Failure(Exception):
    """A message for the operator."""


class Entry(NamedTuple):
    """A [[validator]] table."""

    chain_id: str
    address: str

    def is_same_relay(self, other: Entry) -> bool:
        """Whether both are noise:// addresses with the same peer ID, or with the same host and port."""
        own, others = self.address.split("@"), other.address.split("@")
        is_noise = self.address.startswith("noise://") and other.address.startswith("noise://")
        return is_noise and (own[0] == others[0] or own[-1] == others[-1])


class Settings(NamedTuple):
    chains: set[str]
    entries: set[Entry]
    # The words of all other lines of `config show`.
    others: list[list[str]]


def with_entry(text: str, entry: Entry) -> str:
    chain_id, address = (json.dumps(value, ensure_ascii=False) for value in entry)
    return f"{text.rstrip()}\n\n[[validator]]\nchain_id = {chain_id}\naddress = {address}\n"


def without_entry(text: str, entry: Entry) -> str:
    """Keeps comment lines, which may be the tables of a removed chain."""
    tables = re.split(r"(?m)^(?=[ \t]*\[)", text)
    for index, table in enumerate(tables):
        values = {name: value[1:-1] for name, value in re.findall(rf"(?m)^\s*(\w+)\s*=\s*{STRING}", table)}
        if values == entry._asdict():
            tables[index] = re.sub(r"(?m)^[ \t]*[^#\s].*\n?", "", table).lstrip("\r\n")
    return "".join(tables)


class Cosigner:
    def __init__(self, module: AnsibleModule) -> None:
        self.module = module
        self.home = Path(module.params["home"])
        self.file = self.home / "cosigner.toml"
        self.changed = False

        # This also checks identity.json, without which a cosigner cannot start with a noise:// address.
        self.peer_id = self.run("peer-id").strip()

        status = self.report("status")
        self.chains = {chain["id"] for chain in status["chains"]}
        self.staged = {chain["id"] for chain in status["chains"] if chain["key_state"] == "staged"}
        states = {Entry(node["chain_id"], node["address"]): node["state"] for node in status["validators"]}
        self.loaded = set(states)
        self.reachable = {entry for entry, state in states.items() if state in ("connected", "waiting")}

    def describe(self) -> dict[str, Any]:
        return {
            "peer_id": self.peer_id,
            "chains": sorted(self.chains),
            "staged": sorted(self.staged),
            "reachable": sorted(entry.address for entry in self.reachable),
        }

    def connect(self, relays: list[dict[str, Any]]) -> None:
        text = self.file.read_bytes().decode()
        current = self.parse(text)
        goal = self.plan(current, relays)
        # `status` omits the nodes of staged keys, so only `reload` can tell whether those are loaded.
        if goal == current.entries == self.loaded:
            return

        # A reload would hand over a chain that is missing from the file.
        if current.chains != self.chains:
            chains = ", ".join(sorted(current.chains ^ self.chains))
            raise Failure(f"{self.file} adds or removes {chains}, but is not reloaded. Reload it or undo the edit.")
        self.run("config", "check")

        if goal != current.entries:
            self.replace(text, self.edit(text, current, goal))
        self.changed |= json.loads(self.run("reload", "--json", f"--wait={self.module.params['timeout']}"))["changed"]

    def plan(self, current: Settings, relays: list[dict[str, Any]]) -> set[Entry]:
        wanted = {
            Entry(relay["chain_id"], relay["address"]): relay["replaces"]
            for relay in relays
            if relay["chain_id"] in current.chains
        }

        # A relay that merely waits in a backlog may be dialling another chain's node.
        serving = self.reachable & {Entry(relay["chain_id"], relay["address"]) for relay in relays if relay["has_node"]}

        goal = current.entries | set(wanted)
        for new, replaces in wanted.items():
            for old in current.entries - set(wanted):
                if old.chain_id != new.chain_id:
                    if old.is_same_relay(new):
                        raise Failure(f"{old.address} serves {old.chain_id}, so it cannot also serve {new.chain_id}.")
                elif old.address == replaces or old.is_same_relay(new):
                    # A direct address is unreachable while its node is restarting, and is needed again afterwards.
                    is_needed = old in self.reachable or (old.address == replaces and old.chain_id not in self.staged)
                    if is_needed and new not in serving:
                        self.module.warn(f"{old.address} stays until a later run finds the node at {new.address}.")
                    else:
                        goal.discard(old)
        return goal

    def edit(self, text: str, current: Settings, goal: set[Entry]) -> str:
        for entry in current.entries - goal:
            text = without_entry(text, entry)
        for entry in sorted(goal - current.entries):
            text = with_entry(text, entry)

        advice = f"{self.file} was not changed. Check cosigner_relays, and that each node is a [[validator]] table."
        try:
            edited = self.parse(text)
        except Failure as error:
            raise Failure(f"{advice} {error}") from error
        if edited != current._replace(entries=goal):
            raise Failure(advice)
        return text

    def parse(self, text: str) -> Settings:
        # The text may contain a PIN, so the copy stays in memory.
        with tempfile.TemporaryDirectory(dir="/run", prefix="cosigner-ansible.") as home:
            copy = Path(home, self.file.name)
            copy.touch(0o600)
            copy.write_bytes(text.encode())
            lines = self.run("config", "show", home=home).replace(home, "").splitlines()

        settings = Settings(set(), set(), [])
        for line in lines:
            if chain := re.match(rf"chain\.{STRING}", line):
                settings.chains.add(chain[1][1:-1])
            if entry := re.match(rf"validator\.{STRING} +{STRING}", line):
                settings.entries.add(Entry(entry[1][1:-1], entry[2][1:-1]))
            elif not line.startswith("validator "):
                settings.others.append(line.split())
        return settings

    def replace(self, previous: str, text: str) -> None:
        if self.file.is_symlink():
            raise Failure(f"{self.file} is a symbolic link, which the role does not edit.")
        metadata = self.file.stat()
        new = self.home / "cosigner.toml.ansible-new"
        new.unlink(missing_ok=True)

        try:
            with open(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
                os.fchown(file.fileno(), metadata.st_uid, metadata.st_gid)
                os.fchmod(file.fileno(), metadata.st_mode & 0o777)
                file.write(text.encode())
                file.flush()
                os.fsync(file.fileno())
            if self.file.read_bytes().decode() != previous:
                raise Failure(f"Something else is editing {self.file}. Run the playbook again.")
            new.replace(self.file)
        finally:
            new.unlink(missing_ok=True)
        self.changed = True

    def report(self, command: str) -> Any:
        """Runs a command whose exit code also depends on the cosigner's health."""
        _, output, errors = self.execute([command, "--json"], str(self.home))
        if not output.startswith("{"):
            raise Failure(f"`cosigner {command}` failed: {errors}")
        return json.loads(output)

    def run(self, *arguments: str, home: str | None = None) -> str:
        code, output, errors = self.execute(list(arguments), home or str(self.home))
        if code != 0:
            raise Failure(f"`cosigner {' '.join(arguments)}` failed: {errors or output}")
        return output

    def execute(self, arguments: list[str], home: str) -> tuple[int, str, str]:
        command = ["runuser", "-u", Path(home).owner(), "--", self.module.params["binary"], *arguments, "--home", home]
        code, output, errors = self.module.run_command(command, expand_user_and_vars=False)
        return code, output, errors


def main() -> None:
    module = AnsibleModule(
        argument_spec={
            "binary": {"type": "path", "required": True},
            "home": {"type": "path", "required": True},
            # The result `relays` of cosigner_relay, from all machines.
            "relays": {"type": "list", "elements": "dict", "default": []},
            "timeout": {"type": "int", "default": 120},
        }
    )

    try:
        cosigner = Cosigner(module)
        if module.params["relays"]:
            cosigner.connect(module.params["relays"])
    except (Failure, OSError) as error:
        module.fail_json(msg=str(error))
    module.exit_json(changed=cosigner.changed, cosigner=cosigner.describe())


if __name__ == "__main__":
    main()
