"""Types the lab's tutorial and the README's command for the lab, with nothing but docker.

tests/manual must be on the PYTHONPATH.
"""

import re
import shutil
from pathlib import Path

from labs import in_own_folder, run
from pages import ROOT, block, type_in

TUTORIAL = "docs/lab-tutorial.md"
SENTINEL = "examples/lab/systems/redis-sentinel"


def assert_shown(page, command, output):
    """Each line that `page` shows below `command` is in the output. `…` matches any text."""
    after = (ROOT / page).read_text().partition(f"$ {command}\n")[2]
    lines = re.split(r"^(?:\$ |```)", after, maxsplit=1, flags=re.MULTILINE)[0].splitlines()
    assert set(lines) - {"…"}, f"{page} shows no output of {command}"
    for line in lines:
        pattern = ".*".join(re.escape(part.strip()) for part in line.split("…"))
        assert re.search(f"^{pattern}$", output, re.MULTILINE), f"{line} is not in:\n{output}"


def assert_quotes(page, options):
    assert (ROOT / options).read_text().partition("\n")[2] in (ROOT / page).read_text(), options


def readme(clone):
    assert_quotes("README.md", "examples/lab/redis/lab.yml")
    [command] = block("README.md", "deploy/lab/compose.yml")
    assert_shown("README.md", command, run(command, clone, 1))


def loss_and_fix(clone):
    assert_quotes(TUTORIAL, f"{SENTINEL}/lab.yml")
    [command] = block(TUTORIAL, "\n    lab --options")
    assert_shown(TUTORIAL, command, run(command, clone, 1))
    assert "+switch-master" in (clone / "lab-report/report.html").read_text()
    for command in block(TUTORIAL, "grep"):
        assert_shown(TUTORIAL, command, type_in(command, clone, 0))
    [command] = block(TUTORIAL, "WAIT=1")
    assert_shown(TUTORIAL, command, run(command, clone, 0))


def workflow(project):
    """A lost write fails the job, and the folder that the job keeps has the reports."""
    shutil.copytree(ROOT / "examples/lab/redis", project, dirs_exist_ok=True)
    with (project / "lab.yml").open("a") as options:
        options.write("scenario: isolate\n")
    page = (ROOT / TUTORIAL).read_text()
    command = re.search(r"- run: >\n(.*?)\n +- uses", page, re.DOTALL)[1]
    run(" ".join(command.split()), project, 1)
    kept = project / re.search(r"path: ([\w-]+)", page)[1]
    assert all("write-lost" in (kept / name).read_text() for name in ["report.html", "junit.xml"])


def walk(project: Path) -> None:
    clone = project / "raft-node"
    shutil.copytree(ROOT, clone, symlinks=True, ignore=shutil.ignore_patterns(".git", "target"))
    readme(clone)
    loss_and_fix(clone)
    workflow(project)


in_own_folder(walk)
