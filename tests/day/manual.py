"""Takes commands from the pages under docs/, so that the day cannot differ from them."""

import re
from pathlib import Path

from tools import Stuck

# Read at once: the pages may be edited during the day.
DOCS = Path(__file__).parents[2] / "docs"
PAGES = {str(page.relative_to(DOCS).with_suffix("")): page.read_text() for page in DOCS.rglob("*.md")}
# A loop, or a line with those that continue it.
COMMAND = re.compile(r"(?m)^for (?:.*\n)+?done$|^(?:.*[\\|]\n)*.+")

def quote(page, words, ours=None):
    """The first command of the page that has these words. `ours` replaces its examples, each of which must be there."""
    blocks = re.findall(r"(?ms)^```sh\n(.*?)^```", PAGES[page])
    command = next((it for block in blocks for it in COMMAND.findall(block) if words in it), None)
    if not command:
        raise Stuck(f"docs/{page}.md has no command with `{words}`")
    for example, value in (ours or {}).items():
        if example not in command:
            raise Stuck(f"docs/{page}.md no longer has `{example}` in `{command}`")
        command = command.replace(example, value)
    return re.sub(r" +# .*", "", command).replace("10.0.0.", "10.77.0.")
