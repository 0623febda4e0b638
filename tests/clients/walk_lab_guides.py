"""Types the commands of the lab's guides for Patroni and for docker compose.

raft-drill and raft-node must be on the PATH.
"""

import os
import re
import subprocess
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
ELECTION = ROOT / "examples/lab/election"
CARELESS = "services:\n" + "".join(
    f"  app{number}: {{command: [python3, /careless.py]}}\n" for number in (1, 2)
)


def command_of(page: str, beginning: str) -> str:
    lines = (ROOT / page).read_text().splitlines()
    return next(line for line in lines if line.startswith(f"$ {beginning}"))[2:]


def type_in(command: str, folder: Path, code: int, **variables: str) -> str:
    done = subprocess.run(
        command, shell=True, cwd=folder, env=os.environ | variables, check=False, text=True,
        stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
    )
    assert done.returncode == code, f"{command} ended with {done.returncode}:\n{done.stdout}"
    return done.stdout


def patroni(scratch: str) -> None:
    command = command_of("docs/lab-patroni.md", "examples/lab/patroni/run")
    output = type_in(f"{command} --report {scratch}", ROOT, 1)
    takeovers = re.findall(r"^ \d (\S+) .* ([\d.]+) s, by \d", output, re.MULTILINE)
    assert [kind for kind, _ in takeovers] == ["kill-instance", "cut-off", "freeze-instance"], output
    failures = re.findall(r"^FAILED (\S+): .* at fault \d, (\S+)", output, re.MULTILINE)
    assert failures == [("two-leaders", "freeze-instance")], output
    print(f"Patroni: two primaries at the freeze; takeovers in seconds: {takeovers}", flush=True)


def compose(scratch: str) -> None:
    command = command_of("docs/lab.md", "docker compose up")
    override = Path(scratch, "careless.yml")
    override.write_text(CARELESS)
    careless = {"COMPOSE_FILE": f"docker-compose.yml:{override}", "SCENARIO": "cut-off"}
    try:
        output = type_in(command, ELECTION, 0)
        assert "Passed (faults:" in output and "cut-off instance" in output, output
        output = type_in(command, ELECTION, 1, **careless)
        assert "FAILED two-leaders: instance 1 and instance 2" in output, output
    finally:
        type_in("docker compose down --volumes --rmi local", ELECTION, 0)
    print("compose: the careful election passes, and the careless one fails", flush=True)


with tempfile.TemporaryDirectory() as folder:
    patroni(folder)
    compose(folder)
