"""Fails unless a stage has run every command of the manual that is assigned to the stage.

    check.py STAGE RECORD

`.ci/run` calls this script after each stage. RECORD is the file to which the stage's tests have
appended the commands that they ran. The tests find its path in the variable COMMAND_RECORD.
"""

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from pages import ROOT, blocks


class Row(NamedTuple):
    """Assigns the commands of `page` that contain `part` to a stage, or gives an excuse."""

    page: str
    part: str = ""
    stage: str = ""
    excuse: str = ""


LONG_BUILD = "the profile dist compiles for 20 minutes"
REGISTRY = "needs an image registry"

# The first row that matches a command counts.
ROWS = [
    Row("README.md", "etcd ", stage="hosts"),
    Row("README.md", "deploy/lab/compose.yml", stage="containers"),
    Row("README.md", stage="image"),
    Row("docs/archive.md", "AWS_", excuse="needs an account at AWS"),
    Row("docs/archive.md", "s3://", excuse="needs an account at AWS"),
    Row("docs/archive.md", "docker", stage="game-day"),
    Row("docs/archive.md", stage="cluster"),
    Row("docs/backup.md", "RAFT_RESTORE", stage="hosts"),
    Row("docs/backup.md", "compose run", stage="image"),
    Row("docs/backup.md", stage="game-day"),
    Row("docs/clients.md", stage="hosts"),
    Row("docs/drills.md", "docker exec", stage="image"),
    Row("docs/drills.md", excuse="the time limits hold only on a quiet machine"),
    Row("docs/from-etcd.md", stage="cluster"),
    Row("docs/install.md", excuse="installs on the machine; .ci/install tests a temporary root"),
    Row("docs/lab-etcd.md", "--compose", stage="containers"),
    Row("docs/lab-etcd.md", stage="failover"),
    Row("docs/lab-patroni.md", "--compose", stage="containers"),
    Row("docs/lab-patroni.md", stage="failover"),
    Row("docs/lab-systems.md", stage="systems"),
    Row("docs/lab-tutorial.md", stage="containers"),
    Row("docs/lab.md", stage="containers"),
    Row("docs/libraries.md", excuse="takes a quarter of an hour"),
    Row("docs/membership.md", "RAFT_JOIN", stage="hosts"),
    Row("docs/membership.md", stage="game-day"),
    Row("docs/metrics.md", stage="hosts"),
    Row("docs/production.md", "cargo build", excuse=LONG_BUILD),
    Row("docs/production.md", stage="hosts"),
    Row("docs/recovery.md", "kubectl", excuse="needs a Kubernetes with several nodes"),
    Row("docs/recovery.md", "sudo ", stage="hosts"),
    Row("docs/recovery.md", stage="game-day"),
    Row("docs/runbooks.md", stage="game-day"),
    Row("docs/security.md", "deploy/tls", stage="game-day"),
    Row("docs/security.md", "docker", stage="game-day"),
    Row("docs/security.md", "greeting", stage="game-day"),
    Row("docs/security.md", stage="hosts"),
    Row("docs/sites.md", stage="hosts"),
    Row("docs/tutorial.md", "deploy/lab/compose.yml", stage="containers"),
    Row("docs/tutorial.md", stage="game-day"),
    Row("deploy/README.md", "kubectl apply", excuse=REGISTRY),
    Row("deploy/README.md", "docker build", excuse="would replace the image of the other stages"),
    Row("deploy/README.md", stage="engines"),
    Row("deploy/helm/README.md", "registry.example.com", excuse=REGISTRY),
    Row("deploy/helm/README.md", stage="chart"),
]


def normalise(text: str) -> str:
    """Removes prompts and indentation, and puts a line break before and after each line."""
    return "\n" + "".join(line.strip().removeprefix("$ ") + "\n" for line in text.splitlines())


def findings(pages: dict[str, str], rows: list[Row], stage: str, record: str) -> Iterator[str]:
    """`pages` maps each path to its text, and `record` has the commands that `stage` has run."""
    unused = set(rows)
    recorded = normalise(record)
    for page, text in pages.items():
        for command in (command for block in blocks(text) for command in block):
            row = next((row for row in rows if row.page == page and row.part in command), Row(page))
            unused.discard(row)
            if not row.stage and not row.excuse:
                yield f"{page}: no row assigns `{command}` to a stage; add a row"
            elif row.stage == stage and normalise(command) not in recorded:
                yield f"{page}: the stage {stage} did not run `{command}`; run it in a test"
    for row in rows:
        if row in unused:
            yield f"{row} matches no command; delete the row"
        if row.stage and not (ROOT / ".ci/stages" / row.stage).exists():
            yield f"{row} names an unknown stage; see .ci/run --list"


def main() -> None:
    stage, record = sys.argv[1:]
    guides = [ROOT / "README.md", *ROOT.glob("docs/*.md"), *ROOT.glob("deploy/**/*.md")]
    pages = {str(path.relative_to(ROOT)): path.read_text() for path in guides}
    if found := list(findings(pages, ROWS, stage, Path(record).read_text())):
        sys.exit("\n".join(f"error: tests/manual/check.py: {finding}" for finding in found))


if __name__ == "__main__":
    main()
