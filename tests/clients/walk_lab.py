"""The lab names every mistake of examples/lab/careless.py, and blames no careful example.

    walk_lab.py BINARY ETCD CAREFUL_GO [SEEDS [AT_ONCE]]

Each example runs on BINARY and on ETCD, under `--strict`. A careful one runs as two instances, and
also with TLS and logins. CAREFUL_GO is careful.go, compiled. This needs aetcd, and raft-drill in
$DRILL. The runs mostly wait, so several go at once.
"""

import os
import shutil
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from xml.etree import ElementTree

EXAMPLES = Path(__file__).resolve().parents[2] / "examples/lab"
# By rule, the part of careless.py that breaks it.
MISTAKES = {
    "stalled": "settings",
    "never-recovered": "health",
    "watch-abandoned": "mail",
    "events-skipped": "billing",
    "events-repeated": "audit",
    "watch-stranded": "reports",
    "lease-lost": "web",
    "keep-alive-stopped": "admin",
    "registration-lost": "api",
    "deposed-holder": "scheduler-",
    "write-repeated": "publisher",
    "read-went-back": "flags",
    "work-stopped": "cleaner",
    "self-deadlock": "cleaner",
    "watches-piled-up": "alerts",
    "registration-unleased": "cache",
    "lease-not-renewed": "backups",
}
SECURED = " --tls --login"
# Runs its arguments twice, and fails as soon as one instance ends.
TWICE = ["bash", "-c", '"$@" & "$@" & wait -n; exit 1', "twice"]

# Keeps a slow disk out of the runs.
if os.access("/dev/shm", os.W_OK) and shutil.disk_usage("/dev/shm").free > 2 << 30:
    os.environ.setdefault("TMPDIR", "/dev/shm")
binary, etcd, careful_go = sys.argv[1:4]
seeds = int(sys.argv[4]) if len(sys.argv) > 4 else 1
at_once = int(sys.argv[5]) if len(sys.argv) > 5 else 6
SYSTEMS = {"raft-node": f"--binary={binary}", "etcd": f"--etcd={etcd}"}


def passes(example: str, system: str, options: str, seed: int) -> bool:
    program = [careful_go] if example == "careful.go" else [sys.executable, EXAMPLES / example]
    is_careless = example == "careless.py"
    instances = [] if is_careless else TWICE
    began = time.monotonic()
    with tempfile.TemporaryDirectory() as report:
        lab = [os.environ["DRILL"], "lab", "run", "--strict", SYSTEMS[system], f"--report={report}"]
        command = [*lab, *options.split(), f"--seed={seed}", "--", *instances, *program]
        run = subprocess.run(command, capture_output=True, text=True, check=False)
        junit = Path(report, "junit.xml")
        cases = ElementTree.parse(junit).findall("testcase") if junit.exists() else []
    failures = {case.get("name"): case.findtext("failure", "") for case in cases}
    if is_careless:
        named = [f"{rule}: {part}" in failures.get(rule, "") for rule, part in MISTAKES.items()]
        is_right = run.returncode == 1 and all(named) and not failures["command"]
    else:
        is_right = run.returncode == 0 and len(cases) > len(MISTAKES)
    title = f"{example} on {system}{options}, seed {seed}"
    conclusion = run.stdout.splitlines()[-1] if is_right else f"WRONG\n{run.stderr}{run.stdout}"
    print(f"{title}, {time.monotonic() - began:.0f} s: {conclusion}", flush=True)
    return is_right


careless = [("careless.py", system, "", 1) for system in SYSTEMS]
careful = []
for seed in range(1, seeds + 1):
    for example in ("careful.go", "careful.py"):
        careful += [(example, one, options, seed) for one in SYSTEMS for options in ("", SECURED)]
with ThreadPoolExecutor(at_once) as pool:
    # Apart from the others, because a busy host makes the lab miss mistakes.
    results = list(pool.map(lambda run: passes(*run), careless))
    results += pool.map(lambda run: passes(*run), careful)
sys.exit(0 if all(results) else 1)
