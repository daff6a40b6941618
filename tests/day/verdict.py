"""Compares the cosigners' reports with the injected faults and with the blocks."""

import json
import re
from collections import defaultdict

from observer import TEXT_SURFACES
from steps import GRACE, GRACE_FOR_SILENCE
from tools import get

# For this many heights after a missed vote, no surface may report good health.
MISSED_VOTE_WINDOW = 60

def ranges(numbers):
    """Writes 1, 2, 3, 7 as `1-3 7`."""
    numbers = set(numbers)
    firsts, lasts = (sorted(n for n in numbers if n + side not in numbers) for side in (-1, 1))
    return " ".join(str(a) if a == b else f"{a}-{b}" for a, b in zip(firsts, lasts)) or "none"

class Blocks:
    """When each height of a chain was decided, and where our precommit is absent."""

    def __init__(self, chain):
        blocks = {height: chain.block(height) for height in range(1, chain.top() + 1)}
        self.chain, self.at = chain, {height: at for height, (at, _) in blocks.items()}
        self.absent = {height for height, (_, is_absent) in blocks.items() if is_absent}

    def time(self, height):
        return self.at.get(height, float("inf"))

    def edge(self, height, direction):
        """The nearest height with our precommit."""
        while height in self.absent:
            height += direction
        return height

    def known(self, height):
        """With `rpc`, the next block reveals a missed vote. Without, only our next vote shows the gap."""
        return self.time(height + 1 if self.chain.has_rpc else self.edge(height, 1))

    def is_lost_to(self, height, fault):
        """Whether the gap with this height began during the fault. A stop takes a moment before the fault counts."""
        return fault.began - 2 <= self.time(self.edge(height, -1) + 1) <= fault.ended

def wrong_readings(readings, faults, all_blocks, healthy):
    """Each reading that is wrong, with the reason."""
    missed = [(blocks.known(height) + GRACE, blocks.time(height + MISSED_VOTE_WINDOW), blocks.chain.id)
              for blocks in all_blocks for height in blocks.absent]
    first_loss = min((blocks.time(height) for blocks in all_blocks for height in blocks.absent), default=float("inf"))
    for reading in readings:
        fault = next((f for f in faults if f.began + f.grace <= reading.began and reading.ended <= f.ended), None)
        chains = sorted({chain for since, until, chain in missed if since <= reading.began and reading.ended <= until})
        if reading.ended <= healthy.ended and not reading.well and (reading.concerns or reading.ended < first_loss):
            yield reading, "not well, though nothing is broken"
        elif reading.uptime < GRACE:
            continue
        elif fault and reading.well:
            yield reading, "well, though something is broken"
        elif fault and fault.kind != "frozen" and reading.surface in TEXT_SURFACES and not reading.concerns:
            yield reading, "nothing of the fault, at most missed votes"
        elif chains and reading.well:
            yield reading, f"well, though votes of {' and '.join(chains)} were missed"

def differences(day, readings, blocks):
    """Where /missed, `explain` and the counter disagree with the blocks."""
    chain = blocks.chain.id
    for machine in day.machines:
        gaps = json.loads(get(machine.ops, f"/missed?chain_id={chain}")[1])["gaps"]
        reported = {height for gap in gaps for height in range(gap["from"], gap["to"] + 1) if height in blocks.at}
        if reported != blocks.absent:
            yield f"member {machine.id}: /missed lacks {ranges(blocks.absent - reported)}, adds {ranges(reported - blocks.absent)}"

    outages, excuses = [fault for fault in day.faults if fault.kind == "cosigners"], defaultdict(list)
    for height in sorted(blocks.absent):
        if any(blocks.is_lost_to(height, fault) for fault in outages):
            text = day.machines[height % len(day.machines)].cosigner("explain", height, "--chain-id", chain)
            for excuse in re.findall("signed in time|not the signer", text):
                excuses[excuse].append(height)
    for excuse, heights in excuses.items():
        yield f"explain says `{excuse}` of heights that were lost to the cosigners' outage: {ranges(heights)}"

    # The counter resets on a restart, so track it per process.
    counts = defaultdict(int)
    for reading in readings:
        for count in re.findall(rf'cosigner_missed_precommits_total{{chain_id="{chain}"}} (\d+)', reading.text):
            counts[reading.pid] = max(counts[reading.pid], int(count))
    # A member that was cut off may find the same blocks before it hears that the others have.
    twice = sum(any(blocks.is_lost_to(height, fault) for fault in day.partitions) for height in blocks.absent)
    if not len(blocks.absent) <= sum(counts.values()) <= len(blocks.absent) + twice:
        yield f"cosigner_missed_precommits_total adds up to {sum(counts.values())}, not {len(blocks.absent)}"

def report(day, phases, readings):
    """Prints the failures and the table. Returns True if there were any failures."""
    all_blocks, wrong = [Blocks(chain) for chain in day.chains], list(day.failures)
    found = list(wrong_readings(readings, day.faults, all_blocks, phases[0]))
    print(f"\nGrace: {GRACE} s after a fault, the start of a member, or a missed vote that could be known; "
          f"{GRACE_FOR_SILENCE} s for a frozen node without rpc.")
    rows = [("step", "seconds", "votes lost (" + " + ".join(chain.id for chain in day.chains) + ")", "wrong seconds")]
    for phase in phases:
        seconds = defaultdict(set)
        for reading, reason in found:
            if phase.began <= reading.began < phase.ended:
                seconds[reason, reading.surface, reading.member].add(int(reading.began - phases[0].began))
        for reason, surface in sorted({key[:2] for key in seconds}):
            where = (f"member {key[2]} at {ranges(at)}" for key, at in sorted(seconds.items()) if key[:2] == (reason, surface))
            wrong.append(f"{phase.name}: {surface} says {reason}: {'; '.join(where)}")
        lost = (str(sum(phase.began <= blocks.at[height] < phase.ended for height in blocks.absent)) for blocks in all_blocks)
        rows.append((phase.name, round(phase.ended - phase.began), " + ".join(lost), len(set().union(*seconds.values()))))
    for blocks in all_blocks:
        chain, emit = blocks.chain, wrong.append if blocks.chain.has_rpc else print
        print(f"{chain.id}: {len(blocks.at)} blocks, absent: {ranges(blocks.absent)}")
        for difference in differences(day, readings, blocks):
            emit(f"{chain.id}{'' if chain.has_rpc else ' (no rpc, only reported)'}: {difference}")
    print("".join(f"\nWRONG {line}" for line in wrong), end="\n\n")
    print("\n".join("{:<12} {:>8} {:>28} {:>14}".format(*row) for row in rows))
    print(f"\n{len(readings)} readings, {len(found)} of them wrong; {'FAILED' if wrong else 'nothing was wrong'}")
    return bool(wrong)
