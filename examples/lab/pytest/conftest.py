"""The fixture `lab`: a lab for one test, in which the test starts instances and injects faults.

Copy this file beside your tests, and change LEADS. `raft-drill` must be on the PATH.
"""

import contextlib
import json
import os
import shlex
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from typing import Any

import pytest

LEADS = "http://127.0.0.1:800$LAB_INSTANCE/leader"
INSTANCES = 2
WAIT_S = 300


class Lab:
    def __init__(self, variables: dict[str, str], stack: contextlib.ExitStack) -> None:
        self.variables = variables
        self.stack = stack

    def start(self, *command: str) -> None:
        """Starts the instances, and waits until all of them have called and one of them leads."""
        for number in range(1, INSTANCES + 1):
            environment = os.environ | self.variables | {"LAB_INSTANCE": str(number)}
            instance = self.stack.enter_context(subprocess.Popen(command, env=environment))
            self.stack.callback(instance.kill)
        deadline = time.monotonic() + WAIT_S
        while awaited := self.call("state")["awaited"]:
            assert time.monotonic() < deadline, f"the lab still waits for {awaited}"
            time.sleep(0.1)

    def fault(self, kind: str, target: str | None = None) -> None:
        self.call("faults", {"kind": kind, "target": target})

    def verdict(self) -> Any:
        """Waits until the faults have ended, and the application has had its time to recover."""
        return self.call("verdict")

    def call(self, path: str, body: dict[str, Any] | None = None) -> Any:
        url = f"{self.variables['LAB_URL']}/api/{path}"
        data = None if body is None else json.dumps(body).encode()
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with direct.open(url, data, timeout=WAIT_S) as response:
                return json.load(response)
        except urllib.error.HTTPError as refusal:
            raise RuntimeError(json.load(refusal)["error"]) from None


@pytest.fixture
def lab() -> Iterator[Lab]:
    options = ["--ports=free", f"--instances={INSTANCES}", f"--leads={LEADS}"]
    with contextlib.ExitStack() as stack:
        command = ["raft-drill", "lab", *options]
        process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
        stack.callback(process.communicate)
        stack.callback(process.terminate)
        assert process.stdout is not None
        variables = {}
        while (line := process.stdout.readline()).startswith("export "):
            name, _, value = shlex.split(line)[1].partition("=")
            variables[name] = value
        assert line.startswith("The lab is ready"), "the lab did not start"
        yield Lab(variables, stack)
