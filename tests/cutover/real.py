"""The manual's cutovers on the machines of lab.py. Needs root.

With --measure, prints the blocks that five cutovers of each kind miss.
"""

import os
import re
import shlex
import statistics
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from cluster import ROOT, TIMEOUT, wait_until
from lab import CHAIN, COSIGNERS, GAIA, LAB, NODE, SIGNER, START_NODE, Lab, configure, shell, write
from world import documented_arguments

NAMESPACES = ["unshare", "--mount", "--net", "--pid", "--fork", "--mount-proc", "--kill-child"]
ARGUMENTS = {kind: documented_arguments(kind) for kind in ("node", "kms")}
KEY, STATE, CONFIG = (
    GAIA / path for path in ("config/priv_validator_key.json", "data/priv_validator_state.json", "config/config.toml")
)


def cut_over(arguments: str, code: int = 0) -> str:
    command = ["cosigner", "cutover", *shlex.split(arguments)]
    result = subprocess.run(
        command, input="", stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=TIMEOUT, check=False
    )
    assert result.returncode == code, result.stdout
    return result.stdout


def cut_over_and_count(lab: Lab, arguments: str, hosts: list[str]) -> str:
    first = lab.wait_for_vote()
    output = cut_over(arguments)
    [height] = map(int, re.findall(r"Block (\d+) contains the cosigners' vote", output))

    assert lab.has_vote(height) and lab.key_state() == "active"
    assert {host: count for host, count in lab.logins().items() if count} == dict.fromkeys(hosts, 1)
    print(f"missed {sum(not lab.has_vote(block) for block in range(first, lab.wait_for_vote()))} blocks")
    return output


def own_key(lab: Lab) -> None:
    lab.add_unit(NODE, "gaiad", START_NODE)
    lab.start_cosigners("tcp://127.0.0.1:26659")
    output = cut_over_and_count(lab, ARGUMENTS["node"], [NODE, *COSIGNERS])

    assert "/home/root/.gaia/old-signer/priv_validator_key.json" in output
    assert lab.address in (GAIA / "old-signer" / KEY.name).read_text() and lab.address not in KEY.read_text()
    assert CONFIG.owner() == "gaia" and STATE.owner() == "gaia"


def remote_signer(lab: Lab) -> None:
    home = LAB / SIGNER / "home/root/.kms"
    write(home / "kms.yaml", f"chains:\n  - id: {CHAIN}\nkeys:\n  - key_file: key.json\n")
    shell(f"mkdir {home}/state; mv {KEY} {home}/key.json; cp {STATE} {home}/state/{CHAIN}.json")
    configure(CONFIG, priv_validator_laddr='"tcp://0.0.0.0:26659"')
    lab.add_unit(NODE, "gaiad", START_NODE)
    # This signer gives up if the node is not listening yet.
    wait_until(lambda: shell("ss -Hltn sport = :26659"), "the node")
    flags = f"-addr tcp://{NODE}:26659 -chain-id {CHAIN} -priv-key key.json -priv-state state/{CHAIN}.json"
    lab.add_unit(SIGNER, "kms", f"cd /home/root/.kms; exec priv_val_server {flags}")

    lab.start_cosigners("tcp://127.0.0.1:26659")
    arguments = re.sub(r" (\.gaia|\.kms)", r" /home/root/\1", ARGUMENTS["kms"].replace("root@", "operator@"))
    output = cut_over_and_count(lab, f"{arguments} --sudo", [NODE, SIGNER, *COSIGNERS])

    assert "/home/root/.kms/key.json (left in place" in output
    lab.on(SIGNER, "systemctl start kms")
    assert not lab.is_running(SIGNER, "kms")


def node_that_restores_its_files(lab: Lab) -> None:
    """Its start program fetches the key and writes config.toml, until the operator corrects it."""
    shell(f"cp {CONFIG} config.toml")
    fetch = f"install -o gaia -m 0600 {LAB}/priv_validator_key.json /home/root/.gaia/config/"
    lab.add_unit(NODE, "gaiad", f"{fetch}; cat {LAB}/config.toml >/home/root/.gaia/config/config.toml; {START_NODE}")
    lab.start_cosigners("tcp://127.0.0.1:26659")
    lab.wait_for_vote()

    assert "STOPPED" in cut_over(ARGUMENTS["node"], 1) and not lab.is_running(NODE, "gaiad")
    assert "STOPPED" in cut_over(ARGUMENTS["node"], 1) and lab.key_state() == "staged"
    for file in CONFIG, LAB / "config.toml":
        configure(file, priv_validator_laddr='"tcp://127.0.0.1:26659"')
    assert "priv_validator_key.json (STILL IN PLACE" in cut_over(ARGUMENTS["node"])


def chain_that_halts(lab: Lab) -> None:
    """A vote that anything refused would halt this chain permanently. The first cutover is aborted."""
    lab.add_unit(NODE, "gaiad", START_NODE)
    lab.start_cosigners("tcp://127.0.0.1:26659")
    lab.wait_for_vote()

    key = KEY.read_text()
    with subprocess.Popen(["cosigner", "cutover", *shlex.split(ARGUMENTS["node"])]) as first:
        wait_until(lambda: (GAIA / "old-signer").exists() and shell("ss -Hltn src 127.0.0.1:26657"), "the early start")
        first.terminate()
    cut_over(f"{ARGUMENTS['node']} --abort")
    assert KEY.read_text() == key and KEY.owner() == "gaia" and not (GAIA / "old-signer").exists()
    lab.on(NODE, "systemctl restart gaiad")

    lab.wait_for_vote()
    assert "contains the cosigners' vote" in cut_over(ARGUMENTS["node"])


def standby_that_takes_over(lab: Lab) -> None:
    """Nobody has named the standby, which starts from the node's final state."""
    lab.add_unit(NODE, "gaiad", START_NODE)
    lab.start_cosigners("tcp://127.0.0.1:26659")
    lab.wait_for_vote()
    lab.on(NODE, "mkdir -p .standby/data; cp -a .gaia/config .standby; rm .standby/config/node_key.json")
    ports = f"--p2p.laddr tcp://{NODE}:36656 --rpc.laddr tcp://127.0.0.1:36657"
    take_over = f"""
        until [[ $(systemctl show --value -p UnitFileState gaiad) == disabled ]]; do sleep 0.05; done
        cp .gaia/data/priv_validator_state.json .standby/data; chown -R gaia: .standby
        {START_NODE.replace(".gaia", ".standby")} {ports}"""
    lab.add_unit(NODE, "standby", take_over)

    assert "STILL SIGNING" in cut_over(f"{ARGUMENTS['node']} --watch 60", 1)
    abort = f"{ARGUMENTS['node']} --watch 60 --abort"
    assert "ANOTHER SIGNER IS VOTING" in cut_over(abort, 1)
    assert lab.on(NODE, "systemctl show --value -p UnitFileState gaiad").strip() == "disabled"


TESTS: dict[str, Callable[[Lab], None]] = {
    test.__name__: test
    for test in (own_key, remote_signer, node_that_restores_its_files, chain_that_halts, standby_that_takes_over)
}


def run_isolated(name: str, programs: list[str]) -> subprocess.CompletedProcess[str]:
    # The shell is the first process, and reaps the units that have stopped.
    command = [
        *NAMESPACES,
        "bash",
        "-c",
        '"$@"; exit $?',
        "bash",
        sys.executable,
        "-B",
        __file__,
        "--inside",
        name,
        *programs,
    ]
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)


def measure(programs: list[str]) -> int:
    for name in "own_key", "remote_signer":
        outputs = [run_isolated(name, programs).stdout for _ in range(5)]
        missed = [int(count) for output in outputs for count in re.findall(r"missed (\d+) blocks", output)]
        assert len(missed) == len(outputs), outputs
        print(f"{name}: missed {missed} blocks, median {statistics.median(missed)}")
    return 0


def main(arguments: list[str]) -> int:
    if arguments[:1] == ["--inside"]:
        assert os.getppid() == 1, "not in its own namespaces"
        TESTS[arguments[1]](Lab(list(map(Path, arguments[2:])), arguments[1] == "chain_that_halts"))
        return 0

    builds = ([ROOT / "scripts/cometbft", name] for name in ("v0.38.23", "signer-v0.38.23"))
    programs = [subprocess.check_output(build, text=True).strip() for build in builds]
    if arguments == ["--measure"]:
        return measure(programs)

    failures = 0
    for name in TESTS:
        result = run_isolated(name, programs)
        failures += result.returncode != 0
        print(f"test real_{name} ... {'FAILED' if result.returncode else 'ok'}\n{result.stdout}", end="", flush=True)
    print(f"test result: {'FAILED' if failures else 'ok'}. {len(TESTS) - failures} passed; {failures} failed")
    return min(failures, 1)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
