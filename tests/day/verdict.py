"""Compares what was said with what was broken, and with the blocks."""

import json
import re
from collections import defaultdict

from observer import IN_WORDS
from steps import GRACE, GRACE_FOR_SILENCE
from tools import get

# For so many heights after a missed vote, nothing may say that all is well.
REMEMBERED = 60

def ranges(numbers):
    """Writes 1, 2, 3, 7 as `1-3 7`."""
    numbers = set(numbers)
    firsts, lasts = (sorted(it for it in numbers if it + side not in numbers) for side in (-1, 1))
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
        """With `rpc`, the next block tells of a missed vote. Without, only our next vote shows the gap."""
        return self.time(height + 1 if self.chain.has_rpc else self.edge(height, 1))

    def is_lost_to(self, height, fault):
        """Whether the gap with this height began during the fault. A stop takes a moment before the fault counts."""
        return fault.began - 2 <= self.time(self.edge(height, -1) + 1) <= fault.ended

def wrong_readings(readings, faults, all_blocks, healthy):
    """Each reading that is wrong, with the reason."""
    missed = [(blocks.known(height) + GRACE, blocks.time(height + REMEMBERED), blocks.chain.id)
              for blocks in all_blocks for height in blocks.absent]
    first_loss = min((blocks.time(height) for blocks in all_blocks for height in blocks.absent), default=float("inf"))
    for it in readings:
        fault = next((f for f in faults if f.began + f.grace <= it.began and it.ended <= f.ended), None)
        chains = sorted({chain for since, until, chain in missed if since <= it.began and it.ended <= until})
        if it.ended <= healthy.ended and not it.well and (it.concerns or it.ended < first_loss):
            yield it, "not well, though nothing is broken"
        elif it.uptime < GRACE:
            continue
        elif fault and it.well:
            yield it, "well, though something is broken"
        elif fault and fault.kind != "frozen" and it.surface in IN_WORDS and not it.concerns:
            yield it, "nothing of the fault, at most missed votes"
        elif chains and it.well:
            yield it, f"well, though votes of {' and '.join(chains)} were missed"

def differences(day, readings, blocks):
    """Where /missed, `explain` and the counter disagree with the blocks."""
    chain = blocks.chain.id
    for machine in day.machines:
        gaps = json.loads(get(machine.ops, f"/missed?chain_id={chain}")[1])["gaps"]
        said = {height for gap in gaps for height in range(gap["from"], gap["to"] + 1) if height in blocks.at}
        if said != blocks.absent:
            yield f"member {machine.id}: /missed lacks {ranges(blocks.absent - said)}, adds {ranges(said - blocks.absent)}"

    outages, excuses = [fault for fault in day.faults if fault.kind == "cosigners"], defaultdict(list)
    for height in sorted(blocks.absent):
        if any(blocks.is_lost_to(height, fault) for fault in outages):
            text = day.machines[height % len(day.machines)].cosigner("explain", height, "--chain-id", chain)
            for excuse in re.findall("signed in time|not the signer", text):
                excuses[excuse].append(height)
    for excuse, heights in excuses.items():
        yield f"explain says `{excuse}` of heights that were lost to the cosigners' outage: {ranges(heights)}"

    # A process that ends takes its count with it.
    counts = defaultdict(int)
    for it in readings:
        for count in re.findall(rf'cosigner_missed_precommits_total{{chain_id="{chain}"}} (\d+)', it.text):
            counts[it.pid] = max(counts[it.pid], int(count))
    # A member that was cut off may find the same blocks before it hears that the others have.
    twice = sum(any(blocks.is_lost_to(height, fault) for fault in day.partitions) for height in blocks.absent)
    if not len(blocks.absent) <= sum(counts.values()) <= len(blocks.absent) + twice:
        yield f"cosigner_missed_precommits_total adds up to {sum(counts.values())}, not {len(blocks.absent)}"

def report(day, phases, readings):
    """Prints all that was wrong, and the table. Returns whether anything was."""
    all_blocks, wrong = [Blocks(chain) for chain in day.chains], list(day.complaints)
    found = list(wrong_readings(readings, day.faults, all_blocks, phases[0]))
    print(f"\nGrace: {GRACE} s after a break, the start of a member, or a missed vote that could be known; "
          f"{GRACE_FOR_SILENCE} s for a frozen node without rpc.")
    rows = [("step", "seconds", "votes lost (" + " + ".join(chain.id for chain in day.chains) + ")", "wrong seconds")]
    for phase in phases:
        seconds = defaultdict(set)
        for it, why in found:
            if phase.began <= it.began < phase.ended:
                seconds[why, it.surface, it.member].add(int(it.began - phases[0].began))
        for why, surface in sorted({key[:2] for key in seconds}):
            where = (f"member {key[2]} at {ranges(at)}" for key, at in sorted(seconds.items()) if key[:2] == (why, surface))
            wrong.append(f"{phase.name}: {surface} says {why}: {'; '.join(where)}")
        lost = (str(sum(phase.began <= it.at[height] < phase.ended for height in it.absent)) for it in all_blocks)
        rows.append((phase.name, round(phase.ended - phase.began), " + ".join(lost), len(set().union(*seconds.values()))))
    for blocks in all_blocks:
        chain, tell = blocks.chain, wrong.append if blocks.chain.has_rpc else print
        print(f"{chain.id}: {len(blocks.at)} blocks, absent: {ranges(blocks.absent)}")
        for difference in differences(day, readings, blocks):
            tell(f"{chain.id}{'' if chain.has_rpc else ' (no rpc, only reported)'}: {difference}")
    print("".join(f"\nWRONG {line}" for line in wrong), end="\n\n")
    print("\n".join("{:<12} {:>8} {:>28} {:>14}".format(*row) for row in rows))
    print(f"\n{len(readings)} readings, {len(found)} of them wrong; {'FAILED' if wrong else 'nothing was wrong'}")
    return bool(wrong)
