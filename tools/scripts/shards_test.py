"""Tests of the division into shards. `cargo xtask check` runs them."""

import subprocess
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from shards import Test, check_division, check_overlaps, read_sources

PLAN = {
    "core": {"covers": "a little", "tests": {"clusters": ["stack::runs"]}},
    "crates": {"covers": "units", "tests": {"unit": [""]}},
    "stacks": {"covers": "stacks", "tests": {"clusters": ["stack::"]}},
}
TESTS = [Test("clusters", "stack::runs"), Test("clusters", "stack::scales"), Test("unit", "parses")]


class Shards(unittest.TestCase):
    def assert_lines(self, lines, *texts):
        self.assertEqual(len(lines), len(texts), lines)
        for line, text in zip(lines, texts):
            self.assertIn(text, line)

    def test_each_test_is_in_one_shard(self):
        self.assert_lines(check_division(PLAN, TESTS))
        for new in [Test("clusters", "volumes::moves"), Test("program", "stack::runs")]:
            self.assert_lines(check_division(PLAN, [*TESTS, new]), f"{new.name} is in no shard")
        twice = PLAN | {"more": {"tests": {"clusters": ["stack::sc"]}}}
        self.assert_lines(check_division(twice, TESTS), "stack::scales is in stacks and more")

    def test_an_overlap_shows_without_a_build(self):
        self.assert_lines(check_overlaps(PLAN))
        wide = PLAN | {"more": {"tests": {"clusters": ["sta"]}}}
        self.assert_lines(check_overlaps(wide), 'stacks: "stack::" of clusters is also selected by more')

    def test_each_entry_selects_a_test(self):
        self.assert_lines(check_division(PLAN, TESTS[1:]), 'core: no test of clusters starts with "stack::runs"')
        mistyped = PLAN | {"more": {"tests": {"custers": [""]}}}
        self.assert_lines(check_division(mistyped, TESTS), "no test of custers")
        self.assert_lines(check_division(mistyped, TESTS[:2]))

    def test_the_core_has_a_budget(self):
        more = [Test("clusters", f"stack::runs_{number}") for number in range(45)]
        self.assert_lines(check_division(PLAN, TESTS + more[1:]))
        self.assert_lines(check_division(PLAN, TESTS + more), "the core has 46 tests")


class Sources(unittest.TestCase):
    def test_the_changelog_is_no_source_of_a_pass(self) -> None:
        with tempfile.TemporaryDirectory() as directory, mock.patch("shards.ROOT", Path(directory)):
            subprocess.run(["git", "init", "--quiet", directory], check=True)
            for name in ["CHANGELOG.md", "README.md"]:
                Path(directory, name).write_text("text")
            self.assertEqual(list(read_sources()), ["README.md"])
