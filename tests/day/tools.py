"""Commands, HTTP and waiting."""

import http.client
import subprocess
import time
from contextlib import closing

HUB = "10.77.0.1"

class ScenarioError(Exception):
    """The scenario cannot continue as planned."""

def run(*command):
    """Runs a command and returns its stdout. Raises ScenarioError if it fails."""
    done = subprocess.run(list(map(str, command)), stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=90)
    if done.returncode:
        raise ScenarioError(f"`{' '.join(done.args)}` exited with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout

def spawn(log, *command):
    with open(log, "a") as file:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file)

def get(address, path):
    """Returns the status code and body of the response."""
    with closing(http.client.HTTPConnection(address, timeout=5)) as connection:
        connection.request("GET", path)
        answer = connection.getresponse()
        return answer.status, answer.read().decode()

# What a read raises when its server is down, or goes down meanwhile.
READ_ERRORS = (OSError, ValueError, LookupError, http.client.HTTPException, subprocess.TimeoutExpired, ScenarioError)

def wait_until(what, obstacle, seconds=60):
    """Polls until `obstacle()` returns a falsy value. Its last result explains a timeout."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        try:
            found = obstacle()
        except READ_ERRORS as error:
            found = repr(error)
        if not found:
            return
        time.sleep(0.5)
    raise ScenarioError(f"timed out after {seconds} s waiting until {what}: {found}")
