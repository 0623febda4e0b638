"""Tests of the check that the manual's commands have run."""

import unittest

from check import Row, findings
from pages import blocks

PAGES = {"a.md": "```console\n$ ls\nfile\n$ cat file |\n  wc\n```\n```yaml\na: b\n```\n"}
ASSIGNED = Row("a.md", stage="hosts")


def count(rows, record=""):
    return len(list(findings(PAGES, rows, "hosts", record)))


class Check(unittest.TestCase):
    def test_recorded_commands_pass(self):
        assert count([ASSIGNED], "$ ls\ncat file |\nwc\n") == 0

    def test_command_that_did_not_run_in_full_is_reported(self):
        for record in ("ls", "ls\na.md", "ls\ncat file |", "ls -l\ncat file |\nwc"):
            assert count([ASSIGNED], record) == 1, record

    def test_commands_with_another_stage_or_an_excuse_need_no_record(self):
        assert count([Row("a.md", "ls", stage="image"), Row("a.md", excuse="slow")]) == 0

    def test_command_without_a_row_is_reported(self):
        assert count([Row("a.md", "ls", stage="hosts")], "ls") == 1

    def test_unused_row_is_reported(self):
        assert count([Row("a.md", excuse="slow"), ASSIGNED]) == 1

    def test_unknown_stage_is_reported(self):
        assert count([Row("a.md", stage="host")]) == 1

    def test_loop_and_here_document_are_one_command_each(self):
        commands = ["for a in b; do\n  ls\ndone", "cat <<EOF\n# text\nEOF", "ls \\\n  -l"]
        assert blocks("```sh\n# comment\n\n" + "\n".join(commands) + "\n```") == [commands]
