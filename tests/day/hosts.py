"""Simulated hosts with the Debian package's layout, and root terminals on them."""

import os
import pty
import re
import select
import shlex
import shutil
import subprocess
import time
from contextlib import suppress
from pathlib import Path

from machines import Machine
from tools import ScenarioError

UID = 64222
# The mounts are private to what `ip netns exec` runs.
ENTER = """set -e
for path in etc/passwd etc/group var/lib var/tmp; do mount -n --bind "$1/$path" "/$path"; done
mount -n --bind "$2" /run
mount -n --bind "$3" /usr/local/bin
cd "$1/root"
shift 3
exec "$@"
"""
# `sudo` as docs/setup.md says for machines without it. `ssh` and `scp` reach into the directory of the other machine.
STAND_INS = """set -o pipefail
sudo() { runuser -u "$2" -- "${@:3}"; }
ssh() { "$DISKS/${1#root@}/enter" bash -c "$(declare -f sudo); ${*:2}"; }
scp() {
    local word words=()
    for word; do
        [[ $word =~ ^root@([^:]+):(/?)(.*) ]] && word=$DISKS/${BASH_REMATCH[1]}/${BASH_REMATCH[2]:-root/}${BASH_REMATCH[3]}
        words+=("$word")
    done
    cp "${words[@]}"
}
"""

def make_disk(work, address):
    disk = work / "disks" / address
    for path, mode in {"etc": 0o755, "var/lib": 0o755, "var/tmp": 0o1777, "root": 0o700}.items():
        (disk / path).mkdir(parents=True)
        (disk / path).chmod(mode)
    for name, line in {"passwd": f"{UID}:{UID}::/var/lib/cosigner:/usr/sbin/nologin", "group": f"{UID}:"}.items():
        others = re.sub(r"(?m)^cosigner:.*\n", "", Path("/etc", name).read_text())
        (disk / "etc" / name).write_text(f"{others}cosigner:x:{line}\n")
        (disk / "etc" / name).chmod(0o644)
    return disk

def admit_ssh(place):
    (place.disk / "enter").write_text(f'#!/bin/sh\nexec {shlex.join(map(str, place.enter))} "$@"\n')
    (place.disk / "enter").chmod(0o700)

def install(work):
    (work / "bin").mkdir()
    os.link(work / "cosigner", work / "bin/cosigner")
    for path in ("bin", "bin/cosigner"):
        (work / path).chmod(0o755)

class Desk:
    """The hub: the validators' machine, which is also where keys are split."""

    def __init__(self, work, address):
        self.name, self.disk = "validator", make_disk(work, address)
        self.enter = ["env", "-C", self.disk / "root", f"PATH={work / 'bin'}:{os.environ['PATH']}", f"DISKS={work / 'disks'}"]
        admit_ssh(self)

class Host(Machine):
    def __init__(self, work, number):
        super().__init__(work, number)
        self.name, self.address, self.namespace = f"machine {number}", f"10.77.0.1{number}", f"{work.name}-{number}"
        self.disk = make_disk(work, self.address)
        self.home = self.disk / "var/lib/cosigner"
        self.settings = self.home / "cosigner.toml"
        self.memory.chmod(0o755)
        (self.memory / "cosigner").mkdir(0o700)
        shutil.chown(self.memory / "cosigner", UID, UID)
        self.enter = ["ip", "netns", "exec", self.namespace, "sh", "-c", ENTER, "sh", self.disk, self.memory, work / "bin",
                      "env", "PATH=/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin", f"DISKS={work / 'disks'}",
                      f"COSIGNER_OPS_LISTEN={self.ops}"]
        self.program = [*self.enter, "env", "-C", "/", "RUNTIME_DIRECTORY=/run/cosigner", "COSIGNER_HOME=/var/lib/cosigner",
                        "setpriv", f"--reuid={UID}", f"--regid={UID}", "--clear-groups", "cosigner"]
        admit_ssh(self)

class Terminal:
    """Runs one command line in a pseudo-terminal, and passes its output to `note`."""

    def __init__(self, place, line, note):
        self.place, self.line, self.note, self.screen, self.noted = place, line, note, "", 0
        self.keyboard, other_end = pty.openpty()
        self.process = subprocess.Popen(["setsid", "--ctty", *place.enter, "bash", "-c", STAND_INS + line],
                                        stdin=other_end, stdout=other_end, stderr=other_end)
        os.close(other_end)

    def read(self, is_enough, seconds):
        """Reads until `is_enough()`, or until the command has closed the terminal."""
        deadline = time.monotonic() + seconds
        try:
            with suppress(OSError):
                while not is_enough():
                    if time.monotonic() > deadline:
                        raise ScenarioError(f"`{self.line}` hangs on {self.place.name}, for {seconds} s:\n{self.screen}")
                    if select.select([self.keyboard], [], [], 0.2)[0]:
                        self.screen += os.read(self.keyboard, 65536).decode(errors="replace").replace("\r", "")
        finally:
            self.note(self.screen[self.noted:])
            self.noted = len(self.screen)

    def expect(self, pattern, start=0):
        pattern = re.compile(pattern)
        self.read(lambda: pattern.search(self.screen, start), 60)
        if not (found := pattern.search(self.screen, start)):
            raise ScenarioError(f"`{self.line}` exited on {self.place.name} without `{pattern.pattern}`:\n{self.screen}")
        return found

    def finish(self, *answers):
        """Answers each question, a pair of a pattern and what to type. Then the command must succeed."""
        start = 0
        for question, answer in answers:
            start = self.expect(question, start).end()
            time.sleep(0.2)  # A program that turns the echo off drops what was typed before.
            os.write(self.keyboard, f"{answer}\n".encode())
        self.read(lambda: False, 120)
        code = self.process.wait(10)
        os.close(self.keyboard)
        if code:
            raise ScenarioError(f"`{self.line}` exited on {self.place.name} with {code}:\n{self.screen}")
        return self.screen
