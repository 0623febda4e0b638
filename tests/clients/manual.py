"""The examples of docs/clients.md, taken from the page.

manual.py source LANGUAGE          prints the program in that language
manual.py run BINARY COMMAND...    runs a program against a new cluster, and compares its output
"""

import re
import subprocess
import sys
from pathlib import Path

from cluster import Cluster

PAGE = Path(__file__).parents[2] / "docs" / "clients.md"


def block(language: str) -> str:
    """The only code block of the page in that language."""
    pattern = rf"^```{language}\n(.*?)^```$"
    (found,) = re.findall(pattern, PAGE.read_text(), re.MULTILINE | re.DOTALL)
    return found


def run(binary: str, command: list[str]) -> None:
    with Cluster(binary) as cluster:
        endpoints = [f"127.0.0.1:{port}" for port in cluster.ports.values()]
        printed = subprocess.check_output([*command, *endpoints], text=True)
        assert printed == block("text"), f"the page promises other output than:\n{printed}"


match sys.argv[1:]:
    case ["source", language]:
        print(block(language), end="")
    case ["run", binary, *command]:
        run(binary, command)
    case _:
        sys.exit(__doc__)
