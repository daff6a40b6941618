"""The order of the day. scripts/day runs this in the hub's namespace, and ends all processes afterwards.
Arguments: WORK COMETBFT [STEP... | --changes], or --check and the last of these to check them alone."""

import json
import sys
import time
from collections import namedtuple
from pathlib import Path

import changes
from chains import Chain
from machines import make_cluster
from observer import observe
from steps import STEPS, Day
from tools import NO_ANSWER, wait_until
from verdict import REMEMBERED, Blocks, report

Phase = namedtuple("Phase", "name began ended")

def set_up(work, cometbft):
    chains = [Chain(work, cometbft, number) for number in (1, 2)]
    day = Day(make_cluster(work, chains), chains)
    for machine in day.machines:
        machine.start()
    wait_until("the members have met", lambda: any("state_fenced" in it.cosigner("status") for it in day.machines))
    for chain in chains:
        chain.start("other")
        chain.start("ours")
    day.settle()
    for chain in chains:
        chain.give_way()
    return day

def evening(day):
    """Goes on for as long as the last missed vote must be remembered."""
    for chain in day.chains:
        end = max(Blocks(chain).absent, default=-REMEMBERED) + REMEMBERED
        wait_until(f"{chain.id} is at {end}", lambda: chain.top() < end, 3 * REMEMBERED)
    time.sleep(3)

def play(work, cometbft, names):
    day = set_up(work, cometbft)
    plan = [("healthy", lambda _: time.sleep(20)), *((name, STEPS[name]) for name in names), ("evening", evening)]
    phases, readings, start = [], [], time.time()
    observe(day.machines, readings)
    for day.step, step in plan:
        began = phases[-1].ended if phases else start
        print(f"second {began - start:3.0f}: {day.step}")
        try:
            step(day)
            day.settle()
        except NO_ANSWER as error:
            day.complaints.append(f"{day.step}: the day ends here: {error}")
            day.machines = [it for it in day.machines if it.process and it.process.poll() is None]
            break
        finally:
            phases.append(Phase(day.step, began, time.time()))
    readings = readings.copy()  # The observer goes on.
    lines = (json.dumps({"second": round(it.began - start, 1), **it._asdict()}) for it in readings)
    (work / "readings.jsonl").write_text("\n".join(lines))
    return report(day, phases, readings)

if sys.argv[1] == "--check":
    if "--changes" in sys.argv:
        sys.exit("scripts/day: --changes takes no steps; see --help" if sys.argv[3:] else 0)
    unknown = [name for name in sys.argv[2:] if name not in STEPS]
    sys.exit(f"scripts/day: unknown argument {unknown[0]}; see --help" if unknown else 0)
try:
    if sys.argv[3:] == ["--changes"]:
        sys.exit(changes.play(Path(sys.argv[1]), sys.argv[2]))
    sys.exit(play(Path(sys.argv[1]), sys.argv[2], sys.argv[3:] or list(STEPS)))
except NO_ANSWER as error:
    print(f"scripts/day: {error}", file=sys.stderr)
    sys.exit(2)
