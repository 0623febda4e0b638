"""The lab blames no careful service of examples/lab/election, and finds each twin's mistakes.

    walk_elections.py ETCD GO_FOLDER [SEEDS [AT_ONCE]]

GO_FOLDER has `careful` and `careless`, compiled from the Go files. raft-drill and raft-node must be
on the PATH. The runs mostly wait, so several go at once.
"""

import itertools
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

EXAMPLES = Path(__file__).resolve().parents[2] / "examples/lab/election"
FINDINGS = {"two-leaders", "write-lost", "write-doubled", "lease-not-released"}


class Run(NamedTuple):
    example: str
    options: tuple[str, ...]
    seed: int


# Keeps a slow disk out of the runs.
if os.access("/dev/shm", os.W_OK) and shutil.disk_usage("/dev/shm").free > 2 << 30:
    os.environ.setdefault("TMPDIR", "/dev/shm")
etcd, go_folder = sys.argv[1:3]
seeds = int(sys.argv[3]) if len(sys.argv) > 3 else 1
at_once = int(sys.argv[4]) if len(sys.argv) > 4 else 6
# Each run has ten ports, whose last digit is the instance's number.
port_prefixes = itertools.count(1900)


def is_right(run: Run) -> bool:
    name, language = run.example.split(".")
    program = [Path(go_folder, name)] if language == "go" else [sys.executable, EXAMPLES / run.example]
    prefix, began = next(port_prefixes), time.monotonic()
    url = f"http://127.0.0.1:{prefix}$LAB_INSTANCE"
    with tempfile.TemporaryDirectory() as report:
        lab = ["raft-drill", "lab", "run", "--strict", f"--report={report}", f"--seed={run.seed}"]
        probes = [f"--leads={url}/leader", f"--ready={url}/ready"]
        probes += [f"--write={url}/orders/$LAB_NUMBER", f"--read={url}/orders"]
        command = [*lab, *probes, *run.options, "--", *program, f"{prefix}0"]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    if name == "careless":
        found = set(re.findall(r"^FAILED (\S+):", done.stdout, re.MULTILINE))
        passes = done.returncode == 1 and found >= FINDINGS
    else:
        passes = done.returncode == 0 and "Passed: 4 failovers" in done.stdout
    options = " ".join(option.replace(f"={etcd}", "") for option in run.options)
    title = f"{run.example} {options}, seed {run.seed}"
    conclusion = done.stdout.splitlines()[-1] if passes else f"WRONG\n{done.stderr}{done.stdout}"
    print(f"{title}, {time.monotonic() - began:.0f} s: {conclusion}", flush=True)
    return passes


TWO, THREE = ("--instances=2",), ("--instances=3",)
runs = [Run(example, TWO, 1) for example in ("careless.go", "careless.py")]
runs.append(Run("careful.py", (*TWO, "--tls", "--login"), 1))
for seed, example in itertools.product(range(1, seeds + 1), ("careful.go", "careful.py")):
    on_etcd = (*(TWO if seed % 2 else THREE), f"--etcd={etcd}")
    runs += [Run(example, options, seed) for options in (TWO, THREE, on_etcd)]
with ThreadPoolExecutor(at_once) as pool:
    results = list(pool.map(is_right, runs))
sys.exit(0 if all(results) else 1)
