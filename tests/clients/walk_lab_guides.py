"""Types the commands of the lab's guides.

raft-drill and raft-node must be on the PATH, and tests/manual on the PYTHONPATH.
"""

import os
import re
import signal
import subprocess
import tempfile
import venv
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from pages import ROOT, block, blocks, record, type_in

ELECTION = ROOT / "examples/lab/election"
CARELESS = "services:\n" + "".join(
    f"  app{number}: {{command: [python3, /careless.py]}}\n" for number in (1, 2)
)
# A thawed Patroni may put the leader key without a condition. The successor's rows are then
# lost in any mode, and the successor may never rejoin.
KEY_OVERWRITTEN = re.compile(r'fault 3 ends\n( {4}.*\n)*? {4}\S+ "/service/lab/leader" has lease')


def patroni(scratch: str) -> None:
    every_block = blocks((ROOT / "docs/lab-patroni.md").read_text())
    commands = [command for [command] in every_block if "--compose" not in command]
    expected = [{"two-leaders", "write-lost"}, {"two-leaders"}]
    for command, findings in zip(commands, expected, strict=True):
        output = type_in(f"{command} --report {scratch}", ROOT, 1)
        record(command)
        takeovers = re.findall(r"^ \d (\S+) .* ([\d.]+) s, by \d", output, re.MULTILINE)
        kinds = [kind for kind, _ in takeovers]
        assert kinds == ["kill-instance", "cut-off", "freeze-instance"], output
        found = set(re.findall(r"^FAILED (\S+):", output, re.MULTILINE))
        possible = {"write-lost", "not-ready"} if KEY_OVERWRITTEN.search(output) else set()
        assert findings <= found <= findings | possible, output
        if "SYNCHRONOUS_MODE" in command:
            frozen = re.search(r"freeze-instance (\d)", output)[1]
            assert f"acknowledged by instance {frozen}" not in output, output
        print(f"{command}: {sorted(found)}; takeovers in seconds: {takeovers}", flush=True)


def compose(scratch: str) -> None:
    command = "\n".join(block("docs/lab-etcd.md", "docker compose attach"))
    override = Path(scratch, "careless.yml")
    override.write_text(CARELESS)
    careless = {"COMPOSE_FILE": f"docker-compose.yml:{override}", "SCENARIO": "cut-off"}
    try:
        output = type_in(command, ELECTION, 0)
        assert "Passed: " in output and "cut-off instance" in output, output
        output = type_in(command, ELECTION, 1, **careless)
        assert "FAILED two-leaders: instance 1 and instance 2" in output, output
    finally:
        type_in("docker compose down --volumes --rmi local", ELECTION, 0)
    print("compose: the careful election passes, and the careless one fails", flush=True)


def interactive_lab(scratch: str) -> None:
    [command] = block("docs/lab-etcd.md", "raft-drill lab\n")
    streams = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with subprocess.Popen(command.split(), cwd=scratch, **streams, text=True) as lab:
        try:
            ready = next((line for line in lab.stdout if "The lab is ready at" in line), "")
            assert "http://127.0.0.1:2378/" in ready, f"are the default ports free? {ready}"
            type_in("raft-drill hash", ROOT, 0)
        finally:
            lab.send_signal(signal.SIGINT)
            lab.communicate()
    record(command)


def careless_example(part: str, finding: str) -> None:
    *installation, command = block("docs/lab-etcd.md", part)
    with tempfile.TemporaryDirectory() as scratch:
        Path(scratch, "examples").symlink_to(ROOT / "examples")
        venv.create(f"{scratch}/venv", with_pip=bool(installation))
        path = f"{scratch}/venv/bin:{os.environ['PATH']}"
        for line in installation:
            type_in(line, Path(scratch), 0, PATH=path)
        output = type_in(command, Path(scratch), 1, PATH=path, PYTHONDONTWRITEBYTECODE="1")
    assert f"FAILED {finding}" in output, output
    print(f"{command}: {finding}", flush=True)


with tempfile.TemporaryDirectory() as folder, ThreadPoolExecutor() as pool:
    interactive_lab(folder)
    # The other labs share no port and mostly wait, so they run at the same time.
    runs = [
        pool.submit(patroni, folder),
        pool.submit(compose, folder),
        pool.submit(careless_example, "pip install", "watch-abandoned"),
        pool.submit(careless_example, "--instances 2", "write-doubled"),
    ]
    for run in runs:
        run.result()
