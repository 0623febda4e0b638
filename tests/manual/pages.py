"""Reads the commands of the manual's pages, and records the commands that a test has run."""

import os
import re
import subprocess
import textwrap
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def is_complete(command: str) -> bool:
    """Whether a shell runs `command` without waiting for a further line."""
    if "<<EOF" in command:
        return command.endswith("\nEOF")
    if command.startswith("for "):
        return re.search(r"\bdone\b", command) is not None
    return not command.endswith(("\\", "|", "&&"))


def commands_of_block(language: str, block: str) -> list[str]:
    """A `console` block marks commands with a prompt, and its other lines are output."""
    prompt = "$ " if language == "console" else ""
    commands: list[str] = []
    for line in textwrap.dedent(block).splitlines():
        if commands and not is_complete(commands[-1]):
            commands[-1] += f"\n{line}"
        elif line and line.startswith(prompt) and not line.startswith("#"):
            commands.append(line.removeprefix(prompt))
    return commands


def blocks(text: str) -> list[list[str]]:
    """The commands of each shell block in a Markdown text."""
    found = re.findall(r"```(console|sh|bash|shell)\n(.*?)```", text, re.DOTALL)
    return [commands_of_block(language, block) for language, block in found]


def block(page: str, part: str) -> list[str]:
    """The commands of the only block on `page` that contains `part`."""
    every_block = blocks((ROOT / page).read_text())
    found = [commands for commands in every_block if part in "\n".join(commands) + "\n"]
    assert len(found) == 1, f"{len(found)} blocks of {page} contain {part!r}"
    return found[0]


def record(*commands: str) -> None:
    """Records for check.py that the commands have run, in the page's own spelling."""
    if path := os.environ.get("COMMAND_RECORD"):
        with Path(path).open("a") as file:
            file.write("".join(f"{command}\n" for command in commands))


def type_in(command: str, folder: Path, code: int, **variables: str) -> str:
    """Runs `command` in a shell, demands the exit `code`, and returns the output."""
    done = subprocess.run(
        command, shell=True, cwd=folder, env=os.environ | variables, check=False, text=True,
        stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
    )
    assert done.returncode == code, f"{command} ended with {done.returncode}:\n{done.stdout}"
    record(command)
    return done.stdout
