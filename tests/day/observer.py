"""Polls every surface (status page, endpoint or command) of every running cosigner.

Each reader returns whether the surface reports good health, the problems it lists, and its text.
"""

import json
import re
import subprocess
import threading
import time
from collections import namedtuple

from tools import READ_ERRORS, get

# `uptime` is that of the member's process. `concerns` leaves out missed and unconfirmed votes, which outlast a fault.
Reading = namedtuple("Reading", "began ended member pid uptime surface well concerns text")
# Lines of the page that do not report a problem.
HEALTHY_PREFIXES = (" ", "all is well", "the cluster can lose", "no redundancy left")
PAST_VOTES = re.compile(r"^\w*missed\w*\b|of the last \d+ \w+ were missed|: votes were missed\b|cannot confirm that they signed")

def page(machine):
    text = get(machine.ops, "/")[1]
    lines = [line for line in text.splitlines()[1:-1] if line and not line.startswith(HEALTHY_PREFIXES)]
    return "all is well" in text, lines, text

def readyz(machine):
    code, text = get(machine.ops, "/readyz")
    return (code, text) == (200, "ready\n"), [line for line in text.splitlines() if line != "ready"], text

def status(machine):
    reported = json.loads(get(machine.ops, "/status")[1])
    lines = reported["not_ready"] + [f"{finding['word']}: {finding['text']}" for finding in reported.get("findings", [])]
    return reported["ready"] and not reported.get("findings"), lines, "\n".join(lines)

def metrics(machine):
    series = re.findall(r"(?m)^cosigner_(?:ready|finding|missed_precommits_total)\b.*", get(machine.ops, "/metrics")[1])
    return "cosigner_ready 1" in series and "cosigner_finding" not in "".join(series), [], "\n".join(series)

def status_command(machine):
    lines = re.findall(r".*(?:WARNING|PROBLEM|NOT READY).*", machine.cosigner("status"))
    return not lines, [], "\n".join(lines)

def doctor(machine):
    with machine.lock:  # The exit code is ignored: it also reflects swap, clocks and disks.
        reported = subprocess.run([*machine.program, "doctor", "--json"], capture_output=True, timeout=30).stdout
    lines = [finding["text"] for finding in json.loads(reported)["findings"]
             if finding["check"] in ("ready", "members", "status") and finding["level"] != "ok"]
    return not lines, [], "\n".join(lines)

SURFACES = {"page": page, "/readyz": readyz, "/status": status, "/metrics": metrics,
            "status": status_command, "doctor": doctor}
# The surfaces on which a fault must be distinguishable from missed votes.
TEXT_SURFACES = ("page", "/readyz", "/status")

def read(machine, surface):
    try:
        well, lines, text = SURFACES[surface](machine)
    except READ_ERRORS as error:
        return False, [], f"no answer: {error!r}"
    return well, [line for line in lines if not PAST_VOTES.search(line)], text

def observe(machines, readings):
    """One thread for each surface of each member, so that a slow one does not delay the others."""
    for machine in machines:
        for surface in SURFACES:
            threading.Thread(target=watch, args=(machine, surface, readings), daemon=True).start()
            time.sleep(0.05)

def watch(machine, surface, readings):
    period = 4 if surface == "doctor" else 1  # `doctor` writes to the disk.
    while True:
        began, process, started = time.time(), machine.process, machine.started
        if process:
            reported = read(machine, surface)
            readings.append(Reading(began, time.time(), machine.id, process.pid, began - started, surface, *reported))
        time.sleep(max(0, began + period - time.time()))
