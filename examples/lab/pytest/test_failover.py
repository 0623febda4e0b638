"""Run `pytest` in this folder."""

import sys
from pathlib import Path

from conftest import Lab

SERVICE = Path(__file__).parent / "../election/careful.py"


def test_standby_takes_over_from_a_leader_that_is_cut_off(lab: Lab) -> None:
    lab.start(sys.executable, str(SERVICE))
    lab.fault("cut-off", "leader")
    verdict = lab.verdict()
    assert verdict["outcome"] == "passed", verdict["text"]
    assert verdict["faults"][0]["takeover_ms"] is not None, verdict["text"]
