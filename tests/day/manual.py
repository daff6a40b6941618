"""Extracts commands from docs/, so that the scenario runs exactly what the manual says."""

import re
from pathlib import Path

from tools import ScenarioError

# Read up front, because the pages may be edited during a run.
DOCS = Path(__file__).parents[2] / "docs"
PAGES = {str(page.relative_to(DOCS).with_suffix("")): page.read_text() for page in DOCS.rglob("*.md")}
# A loop, or a line with its continuation lines.
COMMAND = re.compile(r"(?m)^for (?:.*\n)+?done$|^(?:.*[\\|]\n)*.+")

def quote(page, words, ours=None):
    """The page's first command containing `words`. `ours` maps its example values to replacements."""
    blocks = re.findall(r"(?ms)^```sh\n(.*?)^```", PAGES[page])
    command = next((found for block in blocks for found in COMMAND.findall(block) if words in found), None)
    if not command:
        raise ScenarioError(f"docs/{page}.md has no command with `{words}`")
    for example, value in (ours or {}).items():
        if example not in command:
            raise ScenarioError(f"docs/{page}.md no longer has `{example}` in `{command}`")
        command = command.replace(example, value)
    return re.sub(r" +# .*", "", command).replace("10.0.0.", "10.77.0.")
