"""Configures and runs the relays of one machine. meta/argument_specs.yml describes `relays`.

Each step compares the goal with the files and the running processes, so the next run completes an interrupted one.
Returns `relays`, the entries that the cosigners need.
"""

from __future__ import annotations

import http.client
import itertools
import json
import os
import re
import time
from pathlib import Path
from typing import Any

from ansible.module_utils.basic import AnsibleModule

CONFIG_DIRECTORY = Path("/etc/cosigner-relay")
FIRST_OPS_PORT = 2224
# A relay that cannot start has exited after this many seconds.
START_DELAY = 1
POLL_INTERVAL = 0.2
# A wrong value in one of these disconnects the node from the cosigners.
CONNECTION_SETTINGS = ("listen", "node", "signer")


class Failure(Exception):
    """A message for the operator."""


def config_path(name: str) -> Path:
    return CONFIG_DIRECTORY / f"{name}.toml"


def unit(name: str) -> str:
    return f"cosigner-relay@{name}.service"


def read_settings(path: Path) -> dict[str, str]:
    """Reads a file of `relay init`, without its secret. Python has no TOML parser before 3.11."""
    pattern = r"""(?m)^\s*(chain_id|node|listen|signer|ops_listen)\s*=\s*(["'])(.*?)\2"""
    return {name: value for name, _, value in re.findall(pattern, path.read_text(encoding="utf-8"))}


def is_ready(ops_listen: str) -> bool:
    connection = http.client.HTTPConnection(ops_listen, timeout=2)
    try:
        connection.request("GET", "/readyz")
        return connection.getresponse().status == 200
    except (OSError, http.client.HTTPException):
        return False
    finally:
        connection.close()


def loaded_config(name: str) -> Path:
    """The copy of the relay's file that systemd made when it started the relay."""
    return Path("/run/credentials") / unit(name) / "relay.toml"


def is_outdated(name: str, pid: int) -> bool:
    try:
        is_binary_replaced = os.readlink(f"/proc/{pid}/exe").endswith(" (deleted)")
    except FileNotFoundError:
        return True
    return is_binary_replaced or loaded_config(name).read_bytes() != config_path(name).read_bytes()


class Machine:
    def __init__(self, module: AnsibleModule) -> None:
        self.module = module
        self.binary: str = module.params["binary"]
        self.changed = False
        self.skipped: list[str] = []
        self.files = {path.stem: read_settings(path) for path in CONFIG_DIRECTORY.glob("*.toml")}

        cosigners = module.params["cosigners"]
        self.signers = {cosigner["peer_id"] for cosigner in cosigners}
        self.chains = {chain for cosigner in cosigners for chain in cosigner["chains"]}
        self.staged = {chain for cosigner in cosigners for chain in cosigner["staged"]}
        self.reachable = {address for cosigner in cosigners for address in cosigner["reachable"]}

    def apply(self, relays: list[dict[str, Any]]) -> list[dict[str, Any]]:
        if not self.signers:
            raise Failure("Relays need at least one cosigner in the same run.")
        if len(self.signers) > 1:
            raise Failure("The cosigners have different peer IDs, but a relay accepts one. See docs/nodes.md.")

        relays = [
            {**relay, "name": relay["name"] or relay["chain_id"], "signer": min(self.signers)}
            for relay in relays
            if self.can_serve(relay["chain_id"])
        ]
        for relay in relays:
            self.check_inventory(relay, [other for other in relays if other is not relay])
            self.check_files(relay)

        return [self.install(relay) for relay in relays]

    def can_serve(self, chain: str) -> bool:
        if chain not in self.chains:
            self.skipped.append(f"No cosigner has the chain {chain}. Update cosigner_relays.")
            return False

        # The releases that require --signer also keep the node's connection without a cosigner.
        if chain in self.staged and re.search("Usage:.*--signer", self.run(self.binary, "relay", "init", "--help")):
            self.skipped.append(f"This release's relay could displace the old signer of {chain}. Upgrade first.")
            return False
        return True

    def check_inventory(self, relay: dict[str, Any], others: list[dict[str, Any]]) -> None:
        name = relay["name"]
        if not re.fullmatch(r"[A-Za-z0-9_.-]+", name):
            raise Failure(f"{name} cannot name a systemd instance. Give the relay a `name`.")
        if relay["listen"].startswith(("0.0.0.0:", "[::]:")) and not relay["address"]:
            raise Failure(f"The relay {name} listens on all addresses. Set the `address` that the cosigners dial.")

        for key in ("name", "listen", "node", "address", "ops_listen"):
            if relay[key] and any(other[key] == relay[key] for other in others):
                raise Failure(f"Two relays have the same `{key}`: {relay[key]}")

    def check_files(self, relay: dict[str, Any]) -> None:
        name = relay["name"]
        for other, key in itertools.product(self.files, ("listen", "node")):
            if other != name and self.files[other].get(key) == relay[key]:
                raise Failure(
                    f"{config_path(other)} already uses {relay[key]}. If that is the same relay, set `name: {other}`. "
                    "If it is obsolete, disable its service and delete the file."
                )

        if not self.main_pid(name):
            return
        current = self.files.get(name)
        if current is None:
            raise Failure(
                f"{unit(name)} is running without {config_path(name)}. To keep its identity, copy "
                f"{loaded_config(name)} there. For a new identity, stop the service."
            )

        changes = [key for key in CONNECTION_SETTINGS if current.get(key) != relay[key]]
        # After a rename, no cosigner has the previous chain ID.
        if current.get("chain_id") in self.chains - {relay["chain_id"]}:
            changes.append("chain_id")
        if changes:
            peer_id, _ = self.init(name, current)
            if any(address.startswith(f"noise://{peer_id}@") for address in self.reachable):
                raise Failure(
                    f"The relay {name} is serving its node. To change its {' and '.join(changes)}, "
                    f"stop {unit(name)} first."
                )

    def install(self, relay: dict[str, Any]) -> dict[str, Any]:
        name = relay["name"]
        current_ops = self.files.get(name, {}).get("ops_listen")
        settings = {key: relay[key] for key in ("chain_id", *CONNECTION_SETTINGS)}
        settings["ops_listen"] = relay["ops_listen"] or current_ops or self.unused_ops_address()
        peer_id, listen = self.init(name, settings)
        self.files[name] = settings

        pid = self.main_pid(name)
        if not pid or is_outdated(name, pid):
            was_ready = bool(pid and current_ops and is_ready(current_ops))
            self.restart(name)
            if was_ready:
                self.wait_until_ready(name)

        if self.unit_property(name, "UnitFileState") != "enabled":
            self.run("systemctl", "enable", unit(name))
            self.changed = True

        address = f"noise://{peer_id}@{relay['address'] or listen}"
        has_node = is_ready(settings["ops_listen"])
        return {"chain_id": relay["chain_id"], "address": address, "replaces": relay["replaces"], "has_node": has_node}

    def unused_ops_address(self) -> str:
        relays = [*self.files.values(), *self.module.params["relays"]]
        used = {(relay.get("ops_listen") or "").rpartition(":")[2] for relay in relays}
        return next(f"127.0.0.1:{port}" for port in itertools.count(FIRST_OPS_PORT) if str(port) not in used)

    def init(self, name: str, settings: dict[str, str]) -> tuple[str, str]:
        """Writes the relay's file unless it is current. Returns the relay's peer ID and listen address."""
        flags = [f"--{key.replace('_', '-')}={value}" for key, value in settings.items()]
        result = json.loads(self.run(self.binary, "relay", "init", "--json", f"--config={config_path(name)}", *flags))
        self.changed |= result["changed"]

        address = re.search(r'\baddress = "noise://(\w+)@([^"]+)"', result["message"])
        if not address:
            raise Failure("`cosigner relay init` printed no address. Use the role of the package's release.")
        return address[1], address[2]

    def restart(self, name: str) -> None:
        self.changed = True
        self.run("systemctl", "restart", unit(name))
        pid = self.main_pid(name)
        time.sleep(START_DELAY)
        if not pid or self.main_pid(name) != pid:
            raise Failure(f"The relay {name} has exited. Run `journalctl --unit {unit(name)}`.")

    def wait_until_ready(self, name: str) -> None:
        deadline = time.monotonic() + self.module.params["timeout"]
        while not is_ready(self.files[name]["ops_listen"]):
            if time.monotonic() > deadline:
                raise Failure(f"The relay {name} is not ready after its restart. Run `journalctl --unit {unit(name)}`.")
            time.sleep(POLL_INTERVAL)

    def main_pid(self, name: str) -> int:
        return int(self.unit_property(name, "MainPID"))

    def unit_property(self, name: str, key: str) -> str:
        return self.run("systemctl", "show", "--value", "--property", key, unit(name)).strip()

    def run(self, *command: str) -> str:
        code, output, errors = self.module.run_command(list(command), expand_user_and_vars=False)
        if code != 0:
            raise Failure(f"`{' '.join(command)}` failed: {errors or output}")
        return str(output)


def main() -> None:
    relay_options = {
        **{key: {"type": "str", "required": True} for key in ("chain_id", "listen", "node")},
        **{key: {"type": "str"} for key in ("name", "address", "ops_listen", "replaces")},
    }
    module = AnsibleModule(
        argument_spec={
            "binary": {"type": "path", "required": True},
            "relays": {"type": "list", "elements": "dict", "required": True, "options": relay_options},
            # The result `cosigner` of cosigner_connections, from each cosigner.
            "cosigners": {"type": "list", "elements": "dict", "required": True},
            "timeout": {"type": "int", "required": True},
        }
    )

    machine = Machine(module)
    try:
        relays = machine.apply(module.params["relays"])
    except (Failure, OSError) as error:
        module.fail_json(msg=str(error), changed=machine.changed)

    for reason in machine.skipped:
        module.warn(f"A relay was skipped. {reason}")
    module.exit_json(changed=machine.changed, relays=relays)


if __name__ == "__main__":
    main()
