"""Reads every surface of every running member. A reader returns: is all well, what is said to be wrong, the text."""

import json
import re
import subprocess
import threading
import time
from collections import namedtuple

from tools import NO_ANSWER, get

# `uptime` is that of the member's process. `concerns` leaves out missed votes, which stay for 100 heights.
Reading = namedtuple("Reading", "began ended member pid uptime surface well concerns text")
# Lines of the page that tell of nothing wrong.
FACTS = (" ", "all is well", "the cluster can lose", "no redundancy left")
MISSED_VOTES = re.compile(r"^\w*missed\w*\b|of the last \d+ \w+ were missed")

def page(machine):
    text = get(machine.ops, "/")[1]
    lines = [line for line in text.splitlines()[1:-1] if line and not line.startswith(FACTS)]
    return "all is well" in text, lines, text

def readyz(machine):
    code, text = get(machine.ops, "/readyz")
    return (code, text) == (200, "ready\n"), [line for line in text.splitlines() if line != "ready"], text

def status(machine):
    said = json.loads(get(machine.ops, "/status")[1])
    lines = said["not_ready"] + [f"{it['word']}: {it['text']}" for it in said.get("findings", [])]
    return said["ready"] and not said.get("findings"), lines, "\n".join(lines)

def metrics(machine):
    series = re.findall(r"(?m)^cosigner_(?:ready|finding|missed_precommits_total)\b.*", get(machine.ops, "/metrics")[1])
    return "cosigner_ready 1" in series and "cosigner_finding" not in "".join(series), [], "\n".join(series)

def status_command(machine):
    lines = re.findall(r".*(?:WARNING|PROBLEM|NOT READY).*", machine.cosigner("status"))
    return not lines, [], "\n".join(lines)

def doctor(machine):
    with machine.lock:  # The exit code is of no use: it also tells of swap, clocks and disks.
        said = subprocess.run([*machine.program, "doctor", "--json"], capture_output=True, timeout=30).stdout
    lines = [it["text"] for it in json.loads(said)["findings"]
             if it["check"] in ("ready", "members", "status") and it["level"] != "ok"]
    return not lines, [], "\n".join(lines)

SURFACES = {"page": page, "/readyz": readyz, "/status": status, "/metrics": metrics,
            "status": status_command, "doctor": doctor}
# The surfaces on which a fault must be told apart from missed votes.
IN_WORDS = ("page", "/readyz", "/status")

def read(machine, surface):
    try:
        well, lines, text = SURFACES[surface](machine)
    except NO_ANSWER as error:
        return False, [], f"no answer: {error!r}"
    return well, [line for line in lines if not MISSED_VOTES.search(line)], text

def observe(machines, readings):
    """One thread for each surface of each member, so that a slow one hides no second of another."""
    for machine in machines:
        for surface in SURFACES:
            threading.Thread(target=watch, args=(machine, surface, readings), daemon=True).start()
            time.sleep(0.05)

def watch(machine, surface, readings):
    period = 4 if surface == "doctor" else 1  # `doctor` writes to the disk.
    while True:
        began, process, started = time.time(), machine.process, machine.started
        if process:
            said = read(machine, surface)
            readings.append(Reading(began, time.time(), machine.id, process.pid, began - started, surface, *said))
        time.sleep(max(0, began + period - time.time()))
