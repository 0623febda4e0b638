"""Run `pytest` in this folder."""

import sys
from pathlib import Path

import pytest
from conftest import Lab

SERVICE = Path(__file__).parent / "../election/careful.py"


@pytest.mark.parametrize("fault", ["kill-instance", "freeze-instance"])
def test_standby_takes_over_without_losing_an_order(lab: Lab, fault: str) -> None:
    lab.start(sys.executable, str(SERVICE))
    lab.fault(fault, "leader")
    verdict = lab.verdict()
    assert verdict["outcome"] == "passed", verdict["text"]
