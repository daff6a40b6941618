"""The three machines, and the cluster on them. scripts/day creates their namespaces and links."""

import signal
import threading
import time
from pathlib import Path

import distance
from tools import ScenarioError, get, run, spawn, wait_until

class Machine:
    def __init__(self, work, number):
        self.id, self.process, self.started, self.lock = number, None, 0, threading.Lock()
        self.home, self.log = work / f"shares/cosigner-{number}", work / f"member-{number}.log"
        self.settings, self.ops = self.home / "cosigner.toml", f"10.78.{number}.2:2223"
        self.memory = Path("/dev/shm", work.name, str(number))
        self.memory.mkdir(0o700)
        self.program = ["ip", "netns", "exec", f"{work.name}-{number}", "env", f"RUNTIME_DIRECTORY={self.memory}",
                        f"COSIGNER_HOME={self.home}", f"COSIGNER_OPS_LISTEN={self.ops}", work / "cosigner"]

    def cosigner(self, *arguments):
        return run(*self.program, *arguments)

    def start(self):
        with self.lock:  # Shared with `doctor`, which locks the home of a stopped member: that would fail the start.
            self.started, self.process = time.time(), spawn(self.log, *self.program, "start")
            wait_until(f"member {self.id} answers", lambda: get(self.ops, "/healthz")[0] != 200, 20)

    def stop(self, signum=signal.SIGTERM):
        process, self.process = self.process, None
        process.send_signal(signum)
        process.wait(30)

    def restart(self):
        self.stop()
        self.start()

    def plug(self, is_connected):
        """Without its port on the bridge, packets vanish and neither side gets an error."""
        if distance.network:
            distance.network.plug(f"10.77.0.1{self.id}", is_connected)
        else:
            run("ip", "link", "set", "dev", f"port{self.id}", *(["master", "switch"] if is_connected else ["nomaster"]))

    def back_up(self):
        backup = self.home.with_name(f"backup-{self.id}.tar")
        run("tar", "-cf", backup, "--exclude", "./state", "-C", self.home, ".")
        return backup

    def restore(self, backup):
        """Replaces all but state/, which is in no backup."""
        run("rm", "-r", *(path for path in self.home.iterdir() if path.name != "state"))
        run("tar", "-xf", backup, "-C", self.home)

def make_cluster(work, chains):
    machines = [Machine(work, number) for number in (1, 2, 3)]
    new = ["--out", work / "shares", *(f"--cosigner=10.77.0.1{machine.id}:2222" for machine in machines)]
    for chain, homes in zip(chains, (new, ["--join", *(machine.home for machine in machines)])):
        run(work / "cosigner", "split-key", "--key-file", chain.key_file, "--chain-id", chain.id, "--threshold", 2,
            "--never-signed", "--validator", chain.validator, *homes)
        chain.key_file.unlink()
    chains[0].has_rpc = set_rpc(machines, chains[0])
    return machines

def set_rpc(machines, chain):
    """Sets `rpc` for the first chain on all cosigners. Returns False if the binary rejects it."""
    for machine in machines:
        text = machine.settings.read_text()
        machine.settings.write_text(text.replace("\n[[chain]]\n", f'\n[[chain]]\nrpc = "http://{chain.rpc}"\n', 1))
        try:
            machine.cosigner("config", "check")
        except ScenarioError as error:
            machine.settings.write_text(text)
            print(f"LEFT OUT: `config check` refuses `rpc`, so no chain is compared exactly\n{error}")
            return False
    return True
