"""The machines of docs/setup.md, with real sshd, sudo, cosigners, a relay and two CometBFT validators.

The caller provides new mount, network and PID namespaces. Each machine is a mount namespace with its own
/home, /var/lib and units. Only systemctl is a stand-in.
"""

import json
import os
import re
import shutil
import socket
import subprocess
import urllib.request
from pathlib import Path
from typing import Any

from cluster import BINARY, ROOT, TIMEOUT, wait_until

CHAIN = "cosmoshub-4"
NODE, SENTRY, SIGNER = "10.0.0.1", "10.0.0.2", "10.0.0.5"
COSIGNERS = ["10.0.0.11", "10.0.0.12", "10.0.0.13"]
USERS = {"root": 0, "sshd": 990, "operator": 1000, "gaia": 1001}
LAB = Path("/run/lab")
GAIA = LAB / NODE / "home/root/.gaia"
START_NODE = "exec setpriv --reuid gaia --regid gaia --clear-groups cometbft start --home /home/root/.gaia"


def shell(script: str) -> str:
    result = subprocess.run(
        ["bash", "-ec", script], input="", capture_output=True, text=True, timeout=TIMEOUT, check=False
    )
    assert result.returncode == 0, result
    return result.stdout


def write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def configure(file: Path, **settings: str) -> None:
    text = file.read_text()
    for name, value in settings.items():
        text, count = re.subn(rf"(?m)^{name} = .*", f"{name} = {value}", text, count=1)
        assert count, name
    file.write_text(text)


def spawn(script: str, log: Path) -> int:
    with log.open("w") as output:
        return subprocess.Popen(["bash", "-ec", script], stdin=subprocess.DEVNULL, stdout=output, stderr=output).pid


class Lab:
    def __init__(self, programs: list[Path], needs_our_vote: bool = False) -> None:
        self.sshd: dict[str, int] = {}
        self.isolate([BINARY, *programs])
        for host in NODE, SIGNER, *COSIGNERS:
            self.boot(host)
        self.address = self.start_chain(needs_our_vote)

    def isolate(self, programs: list[Path]) -> None:
        shell("ip link set lo up; mount -t tmpfs run /run; mount -t tmpfs shm /dev/shm; mkdir /run/sshd")
        for directory, files in ("bin", programs), ("sbin", [ROOT / "tests/cutover/systemctl"]):
            (LAB / directory).mkdir(parents=True)
            for file in files:
                shutil.copy(file, LAB / directory)
        os.chdir(LAB)

        write(LAB / "etc/passwd", "".join(f"{name}:x:{n}:{n}::/home/{name}:/bin/bash\n" for name, n in USERS.items()))
        write(LAB / "etc/group", "".join(f"{name}:x:{n}:\n" for name, n in USERS.items()))
        write(LAB / "etc/shadow", "".join(f"{name}:*:19000::::::\n" for name in USERS))
        write(LAB / "etc/hosts", f"127.0.0.1 localhost {socket.gethostname()}\n")
        # As on RHEL, sudo does not search /usr/local/bin.
        write(
            LAB / "etc/sudoers", "Defaults secure_path=/usr/local/sbin:/usr/sbin:/usr/bin\noperator ALL=NOPASSWD: ALL\n"
        )
        # Without the user's own configuration, no login succeeds.
        write(
            LAB / "desk/root/.ssh/config", f"IdentityFile {LAB}/key\nStrictHostKeyChecking accept-new\nLogLevel ERROR\n"
        )
        shell(f"""
            ssh-keygen -qt ed25519 -N '' -f key
            for file in etc/*; do mount --bind $file /$file; done
            mount --bind bin /usr/local/bin; mount --bind sbin /usr/local/sbin; mount --bind desk /home
            ip address add {SENTRY}/32 dev lo""")
        os.environ.clear()
        os.environ.update(HOME="/home/root", PATH="/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin")

    def boot(self, host: str) -> None:
        for user in "root", "operator":
            write(LAB / host / "home" / user / ".bashrc", "printf 'A login message'\n")
        options = (
            f"ListenAddress {host}\nHostKey {LAB}/key\nAuthorizedKeysFile {LAB}/key.pub\nStrictModes no\nPidFile none\n"
        )
        write(LAB / host / "sshd_config", options)

        shell(f"ip address add {host}/32 dev lo; mkdir {host}/lib {host}/system; chmod 0644 key.pub")
        mounts = "mount --bind home /home; mount --bind lib /var/lib; mount --bind system /etc/systemd/system"
        log = LAB / host / "sshd.log"
        self.sshd[host] = spawn(
            f"cd {host}; exec unshare -m sh -ec '{mounts}; exec /usr/sbin/sshd -Def $PWD/sshd_config'", log
        )
        wait_until(lambda: "listening" in log.read_text(), f"sshd on {host}")

    def on(self, host: str, command: str) -> str:
        return shell(f"nsenter -m -t {self.sshd[host]} bash -ec 'cd /home/root; {command}'")

    def add_unit(self, host: str, name: str, command: str) -> None:
        write(LAB / host / "lib/units" / name / "command", command)
        self.on(host, f"systemctl enable --now {name}")

    def is_running(self, host: str, unit: str) -> bool:
        return self.on(host, f"systemctl show --value -p ActiveState {unit}").strip() == "active"

    def logins(self) -> dict[str, int]:
        return {host: (LAB / host / "sshd.log").read_text().count("Accepted publickey") for host in self.sshd}

    def start_chain(self, needs_our_vote: bool) -> str:
        """Returns our validator's address."""
        homes = [GAIA, LAB / "sentry"]
        keys = []
        for home in homes:
            shell(f"cometbft init --home {home}")
            keys.append(json.loads((home / "config/priv_validator_key.json").read_text()))
        genesis = json.loads((GAIA / "config/genesis.json").read_text()) | {"chain_id": CHAIN}
        powers = ["99" if needs_our_vote else "1", "99"]
        genesis["validators"] = [
            {"pub_key": key["pub_key"], "power": power} for key, power in zip(keys, powers, strict=False)
        ]

        for home in homes:
            write(home / "config/genesis.json", json.dumps(genesis))
            local = {"addr_book_strict": "false", "allow_duplicate_ip": "true", "log_level": '"error"'}
            configure(home / "config/config.toml", proxy_app='"noop"', timeout_commit='"1s"', **local)
        sentry = homes[1] / "config/config.toml"
        sentry.write_text(re.sub(r"[\d.]+(:2665[67])", rf"{SENTRY}\1", sentry.read_text()))
        peer = shell("cometbft show-node-id --home sentry").strip()
        configure(GAIA / "config/config.toml", persistent_peers=f'"{peer}@{SENTRY}:26656"')
        config = GAIA / "config/config.toml"
        config.write_text(config.read_text().replace("0.0.0.0:26656", f"{NODE}:26656"))

        shell(f"cp {GAIA}/config/priv_validator_key.json .; chown -R gaia: {GAIA}")
        spawn("exec cometbft start --home sentry", LAB / "sentry.log")
        wait_until(lambda: needs_our_vote or self.height(), "the first block")
        return str(keys[0]["address"])

    def start_cosigners(self, node: str) -> None:
        """Steps 3 to 6 of docs/setup.md."""
        init = f"cosigner relay init --chain-id {CHAIN} --config {LAB}/relay.toml"
        [relay] = re.findall(r"noise://\w+@[\d.:]+\d", shell(f"{init} --listen {NODE}:26661 --node {node}"))
        members = " ".join(f"--cosigner {host}:2222" for host in COSIGNERS)
        shell(f"""
            cosigner split-key --key-file priv_validator_key.json --chain-id {CHAIN} --threshold 2 {members} \
                --state-later --validator {relay} --rpc http://{SENTRY}:26657
            {init} --signer $(cosigner peer-id --home shares/cosigner-1)""")

        for number, host in enumerate(COSIGNERS, 1):
            shell(f"mv shares/cosigner-{number} {host}/lib/cosigner; mkdir -m 0700 /run/{host}")
            settings = LAB / host / "lib/cosigner/cosigner.toml"
            settings.write_text(re.sub(r'(?m)^(listen = ")[\d.]+', rf"\g<1>{host}", settings.read_text()))
            self.add_unit(
                host, "cosigner", f"RUNTIME_DIRECTORY=/run/{host} exec cosigner start --home /var/lib/cosigner"
            )
        self.add_unit(NODE, "relay", f"exec cosigner relay start --config {LAB}/relay.toml")
        wait_until(lambda: all(map(self.is_ready, COSIGNERS)), "the cosigners")

    def is_ready(self, host: str) -> bool:
        status = get(f"http://{host}:2223/status")
        return bool(status) and len(status["chains"][0]["able"]) == 3 and set(status["not_ready"]) <= {"no_validator"}

    def key_state(self) -> str:
        return str(get(f"http://{COSIGNERS[0]}:2223/status")["chains"][0]["key_state"])

    def height(self) -> int:
        status = get(f"http://{SENTRY}:26657/status")
        return int(status["result"]["sync_info"]["latest_block_height"]) if status else 0

    def has_vote(self, height: int) -> bool:
        commit = get(f"http://{SENTRY}:26657/commit?height={height}")["result"]["signed_header"]["commit"]
        return any(vote["validator_address"] == self.address for vote in commit["signatures"])

    def wait_for_vote(self) -> int:
        """Returns a height that is not open yet, once its block has our vote."""
        first = self.height() + 2
        wait_until(lambda: any(map(self.has_vote, range(first, self.height()))), "a vote")
        return next(filter(self.has_vote, range(first, self.height())))


def get(url: str) -> Any:
    """Returns None while the server is not listening."""
    try:
        with urllib.request.urlopen(url, timeout=TIMEOUT) as response:
            return json.load(response)
    except OSError:
        return None
