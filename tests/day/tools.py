"""Commands, HTTP and waiting."""

import http.client
import subprocess
import time
from contextlib import closing

HUB = "10.77.0.1"

class Stuck(Exception):
    """The day cannot go on as planned."""

def run(*command):
    """What a command printed. It must succeed."""
    done = subprocess.run(list(map(str, command)), stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=90)
    if done.returncode:
        raise Stuck(f"`{' '.join(done.args)}` ended with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout

def spawn(log, *command):
    with open(log, "a") as file:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file)

def get(address, path):
    """The status and the body of the answer."""
    with closing(http.client.HTTPConnection(address, timeout=5)) as connection:
        connection.request("GET", path)
        answer = connection.getresponse()
        return answer.status, answer.read().decode()

# What a read raises when its server is down, or goes down meanwhile.
NO_ANSWER = (OSError, ValueError, LookupError, http.client.HTTPException, subprocess.TimeoutExpired, Stuck)

def wait_until(what, obstacle, seconds=60):
    """Waits until `obstacle()` names nothing that is in the way."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        try:
            found = obstacle()
        except NO_ANSWER as error:
            found = repr(error)
        if not found:
            return
        time.sleep(0.5)
    raise Stuck(f"waited {seconds} s in vain until {what}: {found}")
