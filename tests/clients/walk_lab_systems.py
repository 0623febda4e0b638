"""Runs rows of the table in docs/lab-systems.md, and fails if a verdict differs from the page's.

raft-drill and raft-node must be on the PATH, tests/manual on the PYTHONPATH, and the image
raft-node must exist.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

from pages import ROOT, blocks, record

PAGE = (ROOT / "docs/lab-systems.md").read_text()
SYSTEMS = "examples/lab/systems"


class Row(NamedTuple):
    name: str
    command: str
    verdicts: list[str]


def rows():
    """A system's first row must be its default, so that row runs without the variable."""
    found, systems = [], set()
    for line in re.findall(rf"^\| .*{SYSTEMS}/.*", PAGE, re.MULTILINE):
        link, setting, _, verdict, *_ = (cell.strip(" `") for cell in line.split("|")[1:])
        system = re.search(rf"{SYSTEMS}/([\w-]+)", link)[1]
        variable, _, value = setting.partition("=")
        command = f"raft-drill lab run --options {SYSTEMS}/{system}/lab.yml"
        if system in systems:
            command = f"{setting} {command}"
        systems.add(system)
        os.environ.pop(variable, None)
        name = f"{system}:{value}" if value else system
        found.append(Row(name, command, verdict.split(", or ")))
    folders = {folder.name for folder in (ROOT / SYSTEMS).iterdir()}
    assert systems == folders, f"the page and {SYSTEMS} differ in {systems ^ folders}"
    return found


def in_words(verdict):
    """A failed run "is not ready" only if nothing else failed, and a check found no lost write."""
    if any(finding["rule"] == "write-lost" for finding in verdict["findings"]):
        return "loses writes"
    failures = {finding["rule"] for finding in verdict["findings"] if finding["fails"]}
    is_whole = (verdict["writes"] or {}).get("lost") == 0
    if verdict["outcome"] == "failed" and failures == {"not-ready"} and is_whole:
        return "is not ready"
    return {"passed": "passes", "failed": "fails", "void": "inconclusive"}[verdict["outcome"]]


def agrees(row, seed, reports):
    """Types the row's command in a folder of its own, and prints the figures for the page."""
    folder = Path(tempfile.mkdtemp(prefix=f"{row.name.replace(':', '-')}-{seed}-", dir=reports))
    (folder / "examples").symlink_to(ROOT / "examples")
    (folder / "docker-compose.yml").symlink_to(ROOT / "docker-compose.yml")
    command = row.command if seed == 1 else f"{row.command} --seed {seed}"
    log, report = folder / "output.log", folder / "lab-report/verdict.json"
    with log.open("w") as output:
        subprocess.run(command, shell=True, cwd=folder, check=False, stdout=output, stderr=output)
    found, figures = "no verdict", ""
    if report.exists():
        verdict = json.loads(report.read_text())
        found, writes = in_words(verdict), verdict["writes"] or {}
        pause_ms = max((fault["downtime_ms"] or 0 for fault in verdict["faults"]), default=0)
        figures = (
            f"; {writes.get('acknowledged')} acknowledged, {writes.get('lost')} lost, "
            f"longest pause {pause_ms / 1000:.1f} s"
        )
    print(f"{row.name}, seed {seed}: {found}{figures}", flush=True)
    if found not in row.verdicts:
        print(f"{log.read_text()}\nerror: the page says {row.verdicts}; see {folder}", flush=True)
        return False
    if any(command in block for block in blocks(PAGE)):
        record(command)
    return True


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("rows", nargs="*", help="such as redis or redis:always; by default all")
    parser.add_argument("--seeds", nargs="+", type=int, default=[1])
    parser.add_argument("--reports", type=Path, default=ROOT / "target/ci/systems")
    arguments = parser.parse_args()
    table, chosen = rows(), []
    for name in arguments.rows:
        named = [row for row in table if name in (row.name, row.name.partition(":")[0])]
        if not named:
            parser.error(f"no row is named {name}; choose from {[row.name for row in table]}")
        chosen += named
    arguments.reports.mkdir(parents=True, exist_ok=True)
    runs = [(row, seed) for row in chosen or table for seed in arguments.seeds]
    if differing := [row.name for row, seed in runs if not agrees(row, seed, arguments.reports)]:
        sys.exit(f"error: these verdicts differ from docs/lab-systems.md: {', '.join(differing)}")


if __name__ == "__main__":
    main()
