"""The faults that `scripts/day` injects, and their repairs."""

import json
import re
import signal
import time
from collections import namedtuple

from observer import TEXT_SURFACES, read
from tools import ScenarioError, get, run, wait_until

# Seconds allowed to detect a fault. Without `rpc`, only silence reveals a frozen node, and that takes longer.
GRACE, GRACE_FOR_SILENCE = 5, 12
# `kind` is "cosigners", "node" or "frozen".
Fault = namedtuple("Fault", "began ended grace kind")

class Day:
    def __init__(self, machines, chains):
        self.machines, self.chains, self.step, self.faults, self.failures = machines, chains, None, [], []
        self.partitions = []

    def health_problem(self):
        for machine in self.machines:
            for surface in TEXT_SURFACES:
                _, concerns, text = read(machine, surface)
                if concerns or text.startswith("no answer"):
                    return f"member {machine.id}, {surface}: {text}"
        return next(filter(None, (chain.missing_precommits() for chain in self.chains)), None)

    def settle(self):
        """Waits until our votes are in the blocks, and only missed votes are reported."""
        wait_until("all is well", self.health_problem)

    def hold(self, seconds, remedy="", kind="cosigners", grace=GRACE):
        """Keeps the fault in place for `seconds`. Then a page or a log must name the remedy."""
        began, logs = time.time(), {machine.log: machine.log.stat().st_size for machine in self.machines}
        time.sleep(seconds)
        pages = "".join(read(machine, "page")[2] for machine in self.machines if machine.process)
        self.faults.append(Fault(began, time.time(), grace, kind))
        if remedy not in pages + "".join(log.read_bytes()[size:].decode() for log, size in logs.items()):
            self.failures.append(f"{self.step}: no page and no log names the remedy, `{remedy}`")

    def member(self, predicate):
        """The first cosigner whose /status satisfies `predicate`."""
        for machine in self.machines:
            if predicate(json.loads(get(machine.ops, "/status")[1])):
                return machine
        raise ScenarioError("the cluster reports good health, but has no leader or no node connection")

def has_validator(status):
    return any(node["connected"] for node in status["validators"])

def drain(day):
    leader = day.member(lambda status: status["is_leader"])
    leader.cosigner("drain")
    leader.stop()
    day.hold(10, "start")
    leader.start()

def kill(day, is_reboot=False):
    machine = day.machines[2] if is_reboot else day.member(has_validator)
    machine.stop(signal.SIGKILL)
    if is_reboot:
        run("find", machine.memory, "-mindepth", 1, "-delete")
    day.hold(10, "start")
    machine.start()

def two_down(day):
    for machine in day.machines[1:]:
        machine.stop()
    day.hold(10, "start")
    for machine in day.machines[1:]:
        machine.start()

def cut_off(day):
    machine = day.member(has_validator)
    machine.plug(False)
    day.hold(15)
    day.partitions.append(day.faults[-1])
    machine.plug(True)

def roll_back(day, machine, change, remedy):
    """Makes a change, and then restores the member's files from before it."""
    backup = machine.back_up()
    change()
    day.settle()
    machine.stop()
    machine.restore(backup)
    machine.start()
    day.hold(12, remedy)

def old_share(day):
    roll_back(day, day.machines[1], lambda: day.machines[0].cosigner("reshare"), "cosigner reshare")
    day.machines[0].cosigner("reshare")

def old_cert(day):
    machine = day.machines[2]

    def renew():
        certificate = re.search(r"accept \d+ (sha256:\S+)", machine.cosigner("certificate", "renew"))[1]
        for other in day.machines[:2]:
            other.cosigner("certificate", "accept", machine.id, certificate)
        machine.cosigner("certificate", "use")
        machine.restart()

    roll_back(day, machine, renew, "certificate renew")
    renew()

def no_chain(day):
    machine = day.machines[0]
    tables = re.split(r"(?m)^(?=\[)", machine.settings.read_text())
    machine.settings.write_text("".join(table for table in tables if f'"{day.chains[1].id}"' not in table))
    machine.restart()
    day.hold(12, "[[chain]]")
    machine.settings.write_text("".join(tables))
    machine.restart()

def node_stop(day):
    chain = day.chains[1]
    chain.nodes["ours"].terminate()
    chain.nodes["ours"].wait(30)
    day.hold(15, "start", "node")
    chain.start("ours")

def freeze(day, chain):
    chain.nodes["ours"].send_signal(signal.SIGSTOP)
    day.hold(20, kind="frozen", grace=GRACE if chain.has_rpc else GRACE_FOR_SILENCE)
    chain.nodes["ours"].send_signal(signal.SIGCONT)

STEPS = {"drain": drain, "kill": kill, "reboot": lambda day: kill(day, is_reboot=True), "two-down": two_down,
         "cut-off": cut_off, "old-share": old_share, "old-cert": old_cert, "no-chain": no_chain, "node-stop": node_stop,
         "node-freeze": lambda day: freeze(day, day.chains[1]), "rpc-freeze": lambda day: freeze(day, day.chains[0])}
