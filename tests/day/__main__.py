"""Entry point. scripts/day runs it in the hub's namespace, and kills all processes afterwards.

Arguments: WORK NODE DISTANCE [STEP... | --sdk [STORY...]]
NODE is the binary of the nodes: sdkd with --sdk, and otherwise CometBFT.
DISTANCE is the round trip between the machines in ms, or empty if a bridge joins them.
To validate the arguments only: --check [STEP... | --sdk [STORY...]]
"""

import json
import sys
import time
from collections import namedtuple
from pathlib import Path

import distance
import sdk
from chains import Chain
from machines import make_cluster
from observer import observe
from steps import STEPS, Day
from tools import READ_ERRORS, wait_until
from verdict import MISSED_VOTE_WINDOW, Blocks, report

Phase = namedtuple("Phase", "name began ended")

def set_up(work, cometbft):
    chains = [Chain(work, cometbft, number) for number in (1, 2)]
    day = Day(make_cluster(work, chains), chains)
    for machine in day.machines:
        machine.start()
    wait_until("state recovery is complete",
               lambda: any("state_fenced" in machine.cosigner("status") for machine in day.machines))
    for chain in chains:
        chain.start("other")
        chain.start("ours")
    day.settle()
    for chain in chains:
        chain.shift_voting_power()
    return day

def cool_down(day):
    """Waits until the last missed vote has left the reporting window."""
    for chain in day.chains:
        end = max(Blocks(chain).absent, default=-MISSED_VOTE_WINDOW) + MISSED_VOTE_WINDOW
        wait_until(f"{chain.id} is at {end}", lambda: chain.top() < end, 3 * MISSED_VOTE_WINDOW)
    time.sleep(3)

def run_scenario(work, cometbft, names):
    day = set_up(work, cometbft)
    plan = [("healthy", lambda _: time.sleep(20)), *((name, STEPS[name]) for name in names), ("cool-down", cool_down)]
    phases, readings, start = [], [], time.time()
    observe(day.machines, readings)
    for day.step, step in plan:
        began = phases[-1].ended if phases else start
        print(f"second {began - start:3.0f}: {day.step}")
        try:
            step(day)
            day.settle()
        except READ_ERRORS as error:
            day.failures.append(f"{day.step}: aborted: {error}")
            day.machines = [machine for machine in day.machines if machine.process and machine.process.poll() is None]
            break
        finally:
            phases.append(Phase(day.step, began, time.time()))
    readings = readings.copy()  # The observer threads are still appending.
    lines = (json.dumps({"second": round(reading.began - start, 1), **reading._asdict()}) for reading in readings)
    (work / "readings.jsonl").write_text("\n".join(lines))
    return report(day, phases, readings)

if sys.argv[1] == "--check":
    known = ["--sdk", *sdk.STORIES] if "--sdk" in sys.argv else STEPS
    unknown = [name for name in sys.argv[2:] if name not in known]
    sys.exit(f"scripts/day: unknown argument {unknown[0]}; see --help" if unknown else 0)
try:
    if sys.argv[3]:
        distance.network = distance.Network(int(sys.argv[3]))
    if "--sdk" in sys.argv:
        sys.exit(sdk.run_scenario(Path(sys.argv[1]), sys.argv[2], [name for name in sys.argv[4:] if name != "--sdk"]))
    sys.exit(run_scenario(Path(sys.argv[1]), sys.argv[2], sys.argv[4:] or list(STEPS)))
except READ_ERRORS as error:
    print(f"scripts/day: {error}", file=sys.stderr)
    sys.exit(2)
