#!/usr/bin/env python3
"""Measures the lab beside a trivial service: benches/lab/measure.py [SECONDS]

raft-drill and raft-node must be on the PATH, and the lab's image must exist. The machine should be
quiet, because docker's CPU time is that of all its containers.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

HERE = Path(__file__).parent
INSTANCES = 3
TICKS = os.sysconf("SC_CLK_TCK")
# The name, the writes a second in all, and the options.
WAYS = [
    ("URL", 500, ["--write", ":8000/write?n=$LAB_NUMBER", "--read", ":8000/numbers"]),
    ("writer", 500, ["--writer", "tee -a /store/numbers", "--read", ":8000/numbers"]),
    ("command", 100, ["--write", "echo $LAB_NUMBER >>/store/numbers", "--read", ":8000/numbers"]),
]


def part_of(pid: int, lab: int, words: list[str]) -> str | None:
    """Names the part to which the CPU time of a process belongs."""
    program = Path(words[0]).name
    if pid == lab:
        return "lab"
    if "relay" in words and program != "docker":
        return "relays"
    if program.startswith(("docker", "containerd")):
        return "docker"
    return "members" if program == "raft-node" else None


def cpu_ticks(lab: int) -> Counter[str]:
    """The CPU time so far of each part, without the commands that the relays have started."""
    ticks: Counter[str] = Counter()
    for folder in Path("/proc").glob("[0-9]*"):
        try:
            words = (folder / "cmdline").read_text(errors="replace").split("\0")
            fields = (folder / "stat").read_text().rpartition(") ")[2].split()
        except OSError:
            continue
        if part := part_of(int(folder.name), lab, words):
            ticks[part] += int(fields[11]) + int(fields[12])
    return ticks


def own_start() -> float:
    """The seconds that Compose alone needs to start the service."""
    compose = ["docker", "compose", "--progress=quiet", "--project-name=raft-node-bench"]
    began = time.monotonic()
    subprocess.run([*compose, "up", "--detach"], cwd=HERE, check=True)
    took = time.monotonic() - began
    subprocess.run([*compose, "down", "--volumes", "--timeout=0"], cwd=HERE, check=True)
    return took


def measure(name: str, rate: int, options: list[str], seconds: int, report: Path) -> None:
    command = ["raft-drill", "lab", "run", "--compose=compose.yml", "--service=store", *options]
    command += [f"--write-rate={rate / INSTANCES}", f"--scenario=isolate:1:{seconds}s"]
    began = time.monotonic()
    with subprocess.Popen(
        [*command, f"--report={report}"],
        cwd=HERE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as lab:
        assert lab.stdout
        output = ""
        while "fault 1 of 1" not in output:
            output += (line := lab.stdout.readline())
            assert line, output
        first_fault, before = time.monotonic() - began, cpu_ticks(lab.pid)
        # The time after the fault is included, because the lab then judges the history repeatedly.
        time.sleep(seconds + 10)
        used = cpu_ticks(lab.pid) - before
        output += lab.stdout.read()
    assert lab.returncode == 0, output
    history = json.loads((report / "history.json").read_text())
    start = history["faults"][0]["from"]
    entries = history["ledger"]["entries"]
    writes = sum(it["is_acknowledged"] and 0 <= it["ended"] - start < seconds * 1000 for it in entries)
    cores = {part: used[part] / TICKS / (seconds + 10) for part in ["lab", "relays", "docker", "members"]}
    shares = ", ".join(f"{part} {share:.3f}" for part, share in cores.items())
    print(f"{name}: {writes / seconds:.0f} writes/s; first fault at {first_fault:.1f} s; cores: {shares}")


subprocess.run(["docker", "build", "--quiet", "--tag=raft-node-bench-store", HERE], check=True)
print(f"Compose alone starts the service in {own_start():.1f} s")
for way in WAYS:
    with tempfile.TemporaryDirectory() as scratch:
        measure(*way, int(sys.argv[1]) if sys.argv[1:] else 30, Path(scratch))
