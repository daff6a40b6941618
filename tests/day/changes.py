"""`scripts/day --changes`: an operator follows the manual while two chains produce blocks."""

import json
import os
import re
import signal
import time
from dataclasses import dataclass, field

from chains import Chain
from hosts import Desk, Host, Terminal, install
from manual import quote
from observer import read
from tools import HUB, READ_ERRORS, ScenarioError, get, run, wait_until
from verdict import Blocks, ranges

MAX_CUTOVER_SECONDS = 60  # Seconds between the old signer's last vote and the first new one.
PRECOMMIT = 3  # The step number in priv_validator_state.json.
YES = (r"\[y/N\] $", "y")
PASSPHRASE = (r"(Passphrase|Repeat the passphrase).*: $", "a passphrase for one day")

@dataclass
class Task:
    name: str
    goal: int | None  # The maximum number of commands.
    commands: int = 0
    # Commands that do not count toward the goal: backups, fetching and deleting files.
    chores: int = 0
    restarts: int = 0
    seconds: float = 0
    slowest: float = 0  # The longest signature, in milliseconds.
    heights: dict = field(default_factory=dict)
    # For a cutover: the chain that may lose votes, the old signer's last precommit, and the commands during downtime.
    moves: Chain | None = None
    last_old: int = 0
    while_down: int = 0
    is_accident: bool = False
    # The chain that is meant to lose votes.
    stops: Chain | None = None

class Operator:
    def __init__(self, work, cometbft):
        install(work)
        self.chains = [Chain(work, cometbft, number) for number in (1, 2)]
        self.desk, self.hosts = Desk(work, HUB), {number: Host(work, number) for number in range(1, 7)}
        self.transcript, self.task = open(work / "transcript.log", "w", buffering=1), None
        for chain, names in zip(self.chains, ((".gaia", "gaiad"), (".osmosisd", "osmosisd"))):
            chain.folder, chain.unit = names
            (self.desk.disk / "root" / chain.folder).symlink_to(chain.homes["ours"])
            chain.set("ours", priv_validator_laddr="")
            for node in ("other", "ours"):
                # While resharing on two busy cores, five cosigners take up to 1.4 s for the two votes of a height.
                chain.set(node, timeout_commit="2s", timeout_propose="2s")
                chain.start(node)
        self.settle()
        for chain in self.chains:
            chain.shift_voting_power()
        self.pass_blocks(3)

    @property
    def members(self):
        return [host for host in self.hosts.values() if host.process]

    def note(self, text):
        self.transcript.write(text)

    def count(self, place, line, is_chore=False):
        self.note(f"\n{time.strftime('%T', time.gmtime())} {place.name}# {line}\n")
        self.task.chores += is_chore
        self.task.commands += not is_chore

    def open(self, place, line, is_chore=False):
        self.count(place, line, is_chore)
        return Terminal(place, line, self.note)

    def type(self, place, line, *answers):
        return self.open(place, line).finish(*answers)

    def chore(self, place, line):
        self.open(place, line, is_chore=True).finish()

    def enable(self, host):
        self.count(host, quote("setup", "systemctl enable"))
        host.start()

    def log_status(self, *hosts):
        """Writes `cosigner status` to the transcript. No step depends on it."""
        for host in hosts or self.members:
            self.note(f"\n{time.strftime('%T', time.gmtime())} (status on {host.name})\n{host.cosigner('status')}")

    def health_problem(self):
        for host in self.members:
            _, concerns, text = read(host, "/status")
            # The backups are made once, near the end.
            if [concern for concern in concerns if not concern.startswith("backup_obsolete")] or text.startswith("no answer"):
                return f"{host.name}: {text}"
        return next(filter(None, (chain.missing_precommits() for chain in self.chains)), None)

    def settle(self):
        wait_until("all is well", self.health_problem)

    def pass_blocks(self, count):
        ends = {chain: chain.top() + count for chain in self.chains}
        wait_until("the chains advance", lambda: [chain.id for chain, end in ends.items() if chain.top() < end])

    def until_all(self, what, predicate):
        wait_until(what, lambda: [host.name for host in self.members if not predicate(status(host))], 120)

    def until_shared(self, threshold):
        """Waits until each member has a share of both keys, and no change is left."""
        shape = [(threshold, len(self.members))] * 2
        self.until_all(f"all are {threshold}-of-{len(self.members)}", lambda reported: not reported.get("change")
                       and [(served["threshold"], served["members"]) for served in reported["chains"]] == shape)

def status(host):
    return json.loads(get(host.ops, "/status")[1])

def log_since(host, size):
    return host.log.read_bytes()[size:].decode(errors="replace")

def has_chain(chain):
    return lambda reported: any(served["id"] == chain.id for served in reported["chains"]) and not reported.get("fence")

def set_signer(chain, address):
    return f"sed -i 's|^priv_validator_laddr = .*|priv_validator_laddr = \"{address}\"|' {chain.folder}/config/config.toml"

def cut_over(day, chain):
    first, second, _ = day.members
    theirs, unit, node = {".gaia": chain.folder}, {"gaiad": chain.unit}, chain.nodes["ours"]
    day.until_all(f"all wait for {chain.id} to begin", has_chain(chain))
    day.log_status()
    day.type(day.desk, set_signer(chain, chain.validator))
    before = day.task.commands
    day.count(day.desk, quote("migrate", "systemctl disable", unit))
    node.terminate()
    node.wait(30)
    state = json.loads((chain.homes["ours"] / "data/priv_validator_state.json").read_text())
    day.task.moves, day.task.last_old = chain, int(state["height"]) - (state["step"] < PRECOMMIT)
    day.type(first, f"{quote('migrate', 'cosigner begin', theirs)} --chain-id {chain.id} --rpc http://{chain.rpc}")
    day.log_status(first, second)
    day.type(second, quote("migrate", "cosigner approve"), YES)
    for words in ("mkdir -m 0700 .gaia", "mv .gaia"):
        day.type(day.desk, quote("migrate", words, theirs))
    day.count(day.desk, quote("migrate", "systemctl enable", unit))
    chain.start("ours")
    day.task.while_down = day.task.commands - before
    day.pass_blocks(2)

def move_in(day):
    chain, hosts = day.chains[0], [day.hosts[number] for number in (1, 2, 3)]
    day.type(day.desk, quote("setup", "scp -p"))
    day.type(day.desk, quote("setup", "split-key", {"cosmoshub-4": chain.id, "tcp://10.0.0.1:26659": chain.validator,
                                                    "10.0.0.2:26657": chain.rpc}))
    day.type(day.desk, f"{quote('setup', 'umask')}\n{quote('setup', 'scp -rp')}", *[PASSPHRASE] * 6)
    day.chore(day.desk, quote("setup", "rm -r"))
    for host in hosts:
        day.type(host, quote("setup", "chown"))
        day.type(host, quote("setup", "config check"))
        day.enable(host)
        day.log_status(host)
    cut_over(day, chain)

def add_chain(day):
    chain = day.chains[1]
    day.chore(day.desk, f"cp -p {chain.folder}/config/priv_validator_key.json osmosis_key.json")
    day.chore(day.desk, f"scp root@{day.members[0].address}:/var/lib/cosigner/cluster.toml .")
    day.type(day.desk, quote("chains", "split-key", {"osmosis-1": chain.id, "tcp://10.0.0.4:26659": chain.validator,
                                                     "10.0.0.6:26657": chain.rpc}),
             PASSPHRASE, PASSPHRASE)
    for host in day.members:
        file = f"cosigner-{host.id}.share"
        # After `scp`, only root could read it.
        day.type(day.desk, f"ssh root@{host.address} install -o cosigner -m 0600 /dev/stdin /var/tmp/{file} <osmosis/{file}")
        day.type(host, quote("chains", "share import", {"cosigner-1.share": f"/var/tmp/{file}"}), PASSPHRASE)
        day.log_status(host)
    day.until_all(f"all have {chain.id}", has_chain(chain))
    for host in day.members:
        day.chore(host, f"rm /var/tmp/cosigner-{host.id}.share")
    day.chore(day.desk, "rm -r osmosis")

def change_setting(day):
    chain = day.chains[0]
    for host in day.members:
        day.type(host, f"sudo -u cosigner sed -i '/^id = \"{chain.id}\"/a give_up_after = \"30s\"' /var/lib/cosigner/cosigner.toml")
    for terminal in [day.open(host, quote("operation", "cosigner reload")) for host in day.members]:
        terminal.finish()
    day.until_all("all have the setting", lambda reported: reported["chains"][0]["settings"]["give_up_after"] == '"30s"')

def admit(day, newcomers, proposal):
    """`proposal` builds the command from the join requests of the new machines."""
    first, *others = day.members
    invitation = re.search(r"cosigner-1-\S+", day.type(first, quote("membership", "cosigner invite")))[0]
    joins, lines, numbers = [], [], []
    for host in newcomers:
        joins.append(day.open(host, quote("membership", "cosigner join", {"10.0.0.14": host.address, "INVITATION": invitation})))
        line, number = joins[-1].expect(r"line +(.+)\nnumber +(.+)\n").groups()
        lines.append(line)
        numbers.append((rf"Type the verification code .* that {host.address}:2222 .*: $", number))
    day.type(first, proposal(lines), *numbers)
    for host in others:
        day.log_status(host)
        day.type(host, quote("membership", "cosigner approve"), *numbers)
    for host, join in zip(newcomers, joins):
        day.note(f"\n(`join` on {host.name} continues)\n")
        join.finish()
        day.enable(host)
        day.log_status(first, host)

def grow(day):
    admit(day, [day.hosts[4], day.hosts[5]], lambda lines: quote(
        "membership", "--add ", {"--add '10.0.0.14:2222 sha256:…'": " ".join(f"--add '{line}'" for line in lines)}))
    day.until_shared(3)

def shrink(day):
    first, second, third, *leaving = day.members
    day.type(first, quote("membership", "--remove", {"--remove 4": "--remove 4 --remove 5"}), YES)
    for host in (second, third, leaving[1]):
        day.log_status(host)
        day.type(host, quote("membership", "cosigner approve"), YES)
    wait_until("the two have left", lambda: [host.name for host in (first, second, third)
                                             if len(status(host)["members"]) > 3 or status(host).get("change")], 120)
    for host in leaving:
        if host.process.poll() is None:
            day.log_status(host)
        day.count(host, "systemctl disable --now cosigner")
        host.stop()
        day.chore(host, "rm -r /var/lib/cosigner")
    day.until_shared(2)

def lose(day):
    day.task.is_accident = True
    day.hosts[3].plug(False)
    day.hosts[3].stop(signal.SIGKILL)
    day.pass_blocks(3)
    wait_until("the two others sign", lambda: next(filter(None, (chain.missing_precommits() for chain in day.chains)), None))

def clear_backlogs(day):
    """Makes the nodes accept the connections that a vanished address left in their backlogs.

    A node waits 5 s for such a connection, whenever it next changes its signer. Without this task, the cost of the
    accident would fall on whichever later task happens to restart the cosigner that serves the node.
    """
    day.task.is_accident = True
    live = {member["address"].split(":")[0] for member in status(day.members[0])["members"]}

    def is_clear():
        return all(live.issuperset(chain.backlog()) for chain in day.chains)

    # A backlog is a queue, so each cosigner has to restart at most once.
    for _ in day.members:
        if is_clear():
            return
        for host in [host for host in day.members if any(node["connected"] for node in status(host)["validators"])]:
            host.stop()
            host.start()
            day.pass_blocks(2)
            day.settle()
    if not is_clear():
        raise ScenarioError("a node still has a connection of a vanished address")

def replace(day):
    admit(day, [day.hosts[6]], lambda lines: quote("membership", "--replace", {"10.0.0.13:2222 sha256:…": lines[0]}))
    day.until_shared(2)

def rotate_certificate(day):
    first, *others = day.members
    logged = first.log.stat().st_size
    number = re.search(r"number +(.+)\n", day.type(first, quote("operation", "--certificate"), YES))[1]
    for host in others:
        day.log_status(host)
        day.type(host, quote("membership", "cosigner approve"), (r"Type the verification code .*: $", number))
    wait_until("the cosigner has reloaded", lambda: "reload: applied" not in log_since(first, logged))
    day.until_shared(2)

def change_address(day):
    """Picks a cosigner with no node connection, because a node takes seconds to notice a dead one."""
    host = next(member for member in day.members if not any(validator["connected"] for validator in status(member)["validators"]))
    logged = host.log.stat().st_size
    for verb, address in (("delete", host.address), ("add", "10.77.0.99")):
        run("ip", "-n", host.namespace, "address", verb, f"{address}/24", "dev", "eth0")
    # Until it has noticed that its links are dead, after about 2 s, the command fails and has to be typed again.
    wait_until("it has new links", lambda: log_since(host, logged).count("cosigner connected") < 2)
    day.type(host, quote("operation", "member address"))
    day.until_all("all have the address", lambda reported: any(
        member["address"] == "10.77.0.99:2222" and member["connected"] for member in reported["members"]))

def reshare(day):
    day.type(day.members[0], quote("membership", "cosigner reshare"))

def back_up(day):
    if not status(day.members[0]).get("backup_obsolete"):
        raise ScenarioError("the backup from the setup is not reported as obsolete")
    for host in day.members:
        day.type(host, quote("backups", "cosigner backup"), PASSPHRASE, PASSPHRASE)
        day.chore(host, "mv /var/tmp/cosigner-1.backup last.backup")
    day.until_all("no backup is obsolete", lambda reported: not reported.get("backup_obsolete"))

def restore(day):
    host = day.members[1]
    host.stop()
    day.chore(host, "rm -r /var/lib/cosigner && find /run/cosigner -mindepth 1 -delete")
    reported = day.type(host, quote("backups", "cosigner restore", {"cosigner-2.backup": "last.backup"}),
                    PASSPHRASE, (r"confirm: $", "restore"))
    if "the backup is current" not in reported:
        raise ScenarioError(f"the backup is not current:\n{reported}")
    day.enable(host)
    day.until_all("all have recovered", lambda reported: not reported.get("fence"))

def pause_and_resume(day):
    chain, (first, second, _) = day.chains[1], day.members
    day.task.stops, ceiling = chain, chain.top() + 5
    day.type(first, quote("chains", "chain pause", {"osmosis-1": chain.id, "21000000": str(ceiling)}), YES)
    day.type(second, quote("migrate/out", "cosigner approve"), YES)
    wait_until("the chain is past the ceiling", lambda: chain.top() < ceiling + 2)
    if [chain.block(height)[1] for height in (ceiling, ceiling + 1)] != [False, True]:
        raise ScenarioError(f"the last vote of {chain.id} is not at height {ceiling}")
    day.log_status(first)

    day.type(first, quote("chains", "chain resume", {"osmosis-1": chain.id, "--no-other-signer": f"--rpc http://{chain.rpc}"}), YES)
    day.type(second, quote("migrate/out", "cosigner approve"), YES)
    wait_until("the chain has our votes again", chain.missing_precommits)

def move_out(day):
    chain, (first, second, _) = day.chains[1], day.members
    ours = {"cosmoshub-4": chain.id}
    day.task.stops = chain
    day.chore(day.desk, "cp -p osmosis_key.json priv_validator_key.json")
    export = day.open(day.desk, quote("migrate/out", "chain export", {**ours, "10.0.0.11": first.address}))
    export.expect(YES[0])
    os.write(export.keyboard, b"y\n")
    export.expect("Waiting")
    day.type(second, quote("migrate/out", "cosigner approve"), YES)
    export.finish()

    day.chore(day.desk, set_signer(chain, ""))
    for file in ("install -m 0600 state", "install -m 0600 priv_validator_key"):
        day.type(day.desk, quote("migrate/out", file, {".gaia": chain.folder}))
    day.count(day.desk, quote("migrate/out", "systemctl restart", {"gaiad": chain.unit}))
    chain.nodes["ours"].terminate()
    chain.nodes["ours"].wait(30)
    chain.start("ours")

    day.until_all(f"none has {chain.id}", lambda reported: len(reported["chains"]) == 1)
    day.pass_blocks(2)

# Name, maximum number of commands, and action.
TASKS = [("move in from a key file", None, move_in), ("add a second chain", 7, add_chain),
         ("move it in", None, lambda day: cut_over(day, day.chains[1])), ("change a setting", None, change_setting),
         ("2-of-3 to 3-of-5", 8, grow), ("back to 2-of-3", 6, shrink), ("(a machine vanishes)", None, lose),
         ("replace it", 5, replace), ("(its stale connections)", None, clear_backlogs),
         ("renew a certificate", 3, rotate_certificate), ("a member's new address", 1, change_address),
         ("(its stale connections)", None, clear_backlogs), ("renew the shares", 1, reshare),
         ("back up all", 3, back_up), ("restore a lost disk", 2, restore),
         ("pause and resume", 4, pause_and_resume), ("move a chain out", 5, move_out)]
# After these, the cluster is expected to report findings.
UNFINISHED = (add_chain, lose)

def run_task(day, task, action):
    day.task, began, processes = task, time.monotonic(), {host: host.process for host in day.members}
    logged = {host: host.log.stat().st_size for host in day.members}
    day.note(f"\n===== {task.name}\n")
    action(day)
    if action not in UNFINISHED:
        day.settle()
    task.seconds = time.monotonic() - began
    day.pass_blocks(3)  # Attribute delayed effects to this task too.
    day.log_status()
    logs = "".join(log_since(host, logged.get(host, 0)) for host in {*logged, *day.members})
    task.slowest = max(map(float, re.findall(r" signed .* total_ms=([\d.]+)", logs)), default=0)
    if action not in (restore, clear_backlogs):
        task.restarts = sum(host.process is not process or process.poll() is not None
                            for host, process in processes.items() if host.process)

def report_cutover(task, blocks):
    """Prints the duration of the cutover. Returns True if it exceeded the limit."""
    last, first = blocks.edge(task.last_old, -1), blocks.edge(task.last_old + 1, 1)
    seconds = blocks.time(first) - blocks.time(last)
    print(f"{task.name}: {seconds:.1f} s and {first - last - 1} blocks between the last old vote and the first new one; "
          f"{task.while_down} commands, from the node's stop to its start")
    return seconds >= MAX_CUTOVER_SECONDS

def explain(day, chain, heights):
    for height in sorted(heights)[:3]:
        try:
            print(day.members[0].cosigner("explain", height, "--chain-id", chain.id))
        except READ_ERRORS as error:
            print(error)

def report(day, tasks, missed):
    all_blocks, rows = [Blocks(chain) for chain in day.chains], []
    for task in tasks:
        counts = []
        for blocks in all_blocks:
            chain, lost = blocks.chain, blocks.absent.intersection(task.heights[blocks.chain])
            counts.append(len(lost))
            if chain is task.moves:
                if report_cutover(task, blocks):
                    missed.append(f"{task.name}: the validator was offline for {MAX_CUTOVER_SECONDS} s or more")
            elif lost:
                print(f"{task.name}: {chain.id} lacks our precommit at {ranges(lost)}")
                if not task.is_accident and chain is not task.stops:
                    explain(day, chain, lost)
                    missed.append(f"{task.name}: votes of {chain.id} were lost")
        if task.goal and task.commands > task.goal:
            missed.append(f"{task.name}: more than {task.goal} commands")
        if task.restarts:
            missed.append(f"{task.name}: a cosigner restarted or exited")
        rows.append((task.name, task.commands, task.goal or "-", task.chores, task.restarts, *counts,
                     f"{task.seconds:.1f}", f"{task.slowest:.0f}"))
    print()
    heads = ("task", "commands", "goal", "chores", "restarts", *(f"lost {chain.id}" for chain in day.chains),
             "seconds", "slowest ms")
    for name, *cells in (heads, *rows):
        print(f"{name:24}", *(f"{cell:>{len(head) + 1}}" for cell, head in zip(cells, heads[1:])))
    print("\nChores fetch, delete or edit files. They do not count toward the goals.")
    print("`slowest ms` is the longest that a validator waited for a signature.")
    print("\n".join(f"MISSED {goal}" for goal in missed) or "All goals are met.")
    return 1 if missed else 0

def run_scenario(work, cometbft):
    day, tasks, missed, start = Operator(work, cometbft), [], [], time.monotonic()
    tops = {chain: chain.top() for chain in day.chains}
    for name, goal, action in TASKS:
        print(f"second {time.monotonic() - start:3.0f}: {name}")
        tasks.append(Task(name, goal))
        try:
            run_task(day, tasks[-1], action)
        except READ_ERRORS as error:
            missed.append(f"{name}: aborted: {error}")
        before, tops = tops, {chain: chain.top() for chain in day.chains}
        tasks[-1].heights = {chain: range(before[chain] + 1, tops[chain] + 1) for chain in day.chains}
        if missed:
            break
    return report(day, tasks, missed)
