"""The fixture `lab`: a lab for one test, which runs the service's instances and injects faults.

Copy this file beside your tests, and change OPTIONS. `raft-drill` must be on the PATH.
"""

import json
import re
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

SERVICE = "http://127.0.0.1:800$LAB_INSTANCE"
OPTIONS = [
    "--instances=2",
    f"--leads={SERVICE}/leader",
    f"--write={SERVICE}/orders/$LAB_NUMBER",
    f"--read={SERVICE}/orders",
]
WAIT_S = 300


class Lab:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.log = folder / "lab.log"
        self.process: subprocess.Popen[bytes] | None = None
        self.url = ""

    def start(self, *command: str) -> None:
        """Has the lab start the instances, and waits until one of them leads and takes writes."""
        lab = ["raft-drill", "lab", "run", "--scenario=none", f"--report={self.folder}", *OPTIONS]
        with self.log.open("w") as log:
            self.process = subprocess.Popen([*lab, "--", *command], stdout=log, stderr=log)
        deadline = time.monotonic() + WAIT_S
        while awaited := self.awaited():
            assert self.process.poll() is None, "the lab has ended: see its output"
            assert time.monotonic() < deadline, f"the lab still waits for {awaited}"
            time.sleep(0.1)

    def awaited(self) -> Any:
        if ready := re.search(r"The lab is ready at (\S+)\n", self.output()):
            self.url = ready[1]
        try:
            return self.call("state")["awaited"] if self.url else "its cluster"
        except OSError as error:
            return str(error)

    def output(self) -> str:
        return self.log.read_text(errors="replace")

    def stop(self) -> None:
        if self.process:
            self.process.terminate()
            self.process.wait()
            print(self.output())

    def fault(self, kind: str, target: str | None = None) -> None:
        self.call("faults", {"kind": kind, "target": target})

    def verdict(self) -> Any:
        """Waits until the faults have ended, and the application has had its time to recover."""
        return self.call("verdict")

    def call(self, path: str, body: dict[str, Any] | None = None) -> Any:
        data = None if body is None else json.dumps(body).encode()
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with direct.open(f"{self.url}api/{path}", data, timeout=WAIT_S) as response:
                return json.load(response)
        except urllib.error.HTTPError as refusal:
            raise RuntimeError(json.load(refusal)["error"]) from None


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    opened = Lab(tmp_path)
    yield opened
    opened.stop()
