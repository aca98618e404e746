"""Tests of the rules for shards. `cargo xtask check` runs them."""

import unittest

from shards import Pass, Test, check_division, check_passes, choose_next, describe_rest, parse_passes

PLAN = {
    "core": {"covers": "a little", "tests": {"clusters": ["stack::runs"]}},
    "crates": {"covers": "units", "tests": {"unit": [""]}},
    "stacks": {"covers": "stacks", "tests": {"clusters": ["stack::"]}},
}
TESTS = [Test("clusters", "stack::runs"), Test("clusters", "stack::scales"), Test("unit", "parses")]
PASSES = {"core": Pass(1000, 400), "crates": Pass(900, 60), "stacks": Pass(850, 300)}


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

    def test_each_entry_selects_a_test(self):
        self.assert_lines(check_division(PLAN, TESTS[1:]), 'core: no test of clusters starts with "stack::runs"')
        mistyped = PLAN | {"more": {"tests": {"custers": [""]}}}
        self.assert_lines(check_division(mistyped, TESTS), "no test of custers")
        self.assert_lines(check_division(mistyped, TESTS[:2]))

    def test_the_core_has_a_budget(self):
        more = [Test("clusters", f"stack::runs_{number}") for number in range(45)]
        self.assert_lines(check_division(PLAN, TESTS + more[1:]))
        self.assert_lines(check_division(PLAN, TESTS + more), "the core has 46 tests")
        faults, warnings = check_passes(PLAN, PASSES | {"core": Pass(1000, 601), "crates": Pass(900, 481)}, 1000, [])
        self.assert_lines(faults, "the core took 601 s")
        self.assert_lines(warnings, "crates took 481 s")

    def test_a_shard_runs_once_in_200_commits(self):
        self.assertEqual(check_passes(PLAN, PASSES, 1000, []), ([], []))
        faults, warnings = check_passes(PLAN, PASSES, 1050, [])
        self.assert_lines(faults + warnings, "the recorded pass of stacks is 200 commits old")
        self.assert_lines(check_passes(PLAN, PASSES, 1051, ["core", "crates"])[0], "stacks has not run for 201 commits")
        self.assert_lines(check_passes(PLAN, PASSES, 1051, ["stacks"])[0])

    def test_the_record_fits_the_plan_and_the_branch(self):
        passes = {"core": Pass(1001, 400), "crates": Pass(900, 60), "gone": Pass(900, 60)}
        faults, _ = check_passes(PLAN, passes, 1000, [])
        self.assert_lines(faults, "gone is not in", "stacks has no recorded pass")
        self.assert_lines(check_passes(PLAN, PASSES, 799, [])[0], "core has not run for 201 commits")
        self.assertEqual(choose_next(PLAN, passes, ["core"], 480, 400), "stacks")

    def test_merged_records_keep_the_latest_pass(self):
        self.assertEqual(parse_passes("head\ncore\t9\t400\r\ncore\t7\t500\n\n"), {"core": Pass(9, 400)})
        for line in ["<<<<<<< HEAD", "core\t9\t0", "core\t9\tlong"]:
            self.assertRaisesRegex(ValueError, "line 2", parse_passes, f"head\n{line}\n")

    def test_the_oldest_shard_that_fits_is_next(self):
        self.assertEqual(choose_next(PLAN, PASSES, ["core"], 300, 400), "stacks")
        self.assertEqual(choose_next(PLAN, PASSES, ["core"], 300, 500), "crates")
        self.assertEqual(choose_next(PLAN, PASSES, ["core"], 299, 100), "crates")
        self.assertIsNone(choose_next(PLAN, PASSES, ["core", "crates"], 299, 400))

    def test_the_last_lines_name_the_rest(self):
        self.assert_lines(describe_rest(PLAN, PASSES, ["core"]), "not run", "units", "stacks", "about 6 minutes")
        self.assertTrue(describe_rest(PLAN, PASSES, ["core"])[-1].endswith("deploy/test all"))
        self.assertTrue(describe_rest(PLAN, PASSES, ["crates"])[-1].endswith("deploy/test all core stacks"))
        self.assert_lines(describe_rest(PLAN, PASSES, list(PLAN)))


if __name__ == "__main__":
    unittest.main()
