"""Tests of the decisions of `cargo xtask prove`. `cargo xtask check` runs them."""

import re
import unittest

from prove import find_tests, is_product, judge, select_test, take_back

BEFORE = """fn add() -> u8 {
    1
}

#[cfg(test)]
mod tests {
    #[test]
    fn old() {
        assert!(add() > 0);
    }
}
"""
NEW_TEST = """
    #[tokio::test(start_paused = true)]
    #[should_panic]
    async fn new() {
        if true {
            assert_eq!(add(), 2);
        }
    }
}
"""
AFTER = "#[cfg(test)]\nmod fixture;\n" + BEFORE.replace("    1\n", "    2\n").removesuffix("}\n") + NEW_TEST


class Prove(unittest.TestCase):
    def test_only_the_product_is_taken_back(self) -> None:
        read = {"agent/src/worker.rs": AFTER}.get
        for path in ["agent/src/worker.rs", "agent/src/worker/steps.rs", "deploy/install.sh", "proto/proto/a.proto"]:
            self.assertTrue(is_product(path, read), path)
        for path in ["agent/src/worker/fixture.rs", "agent/src/dns/tests.rs", "ctl/tests/a.rs", "tests/src/a.rs", "ctl/Cargo.toml"]:
            self.assertFalse(is_product(path, read), path)

    def test_tests_inside_a_file_stay(self) -> None:
        text = take_back(BEFORE, AFTER)
        self.assertEqual(text.split(), ("fn add() -> u8 { 1 } #[cfg(test)] mod fixture;" + AFTER[AFTER.rindex("\n#[cfg") :]).split())

    def test_new_tests_count_before_changed_ones(self) -> None:
        def find(before: dict[str, str], after: dict[str, str]) -> list[str]:
            return [re.sub(r".*\*", "", found.pattern) for found in find_tests([*before | after], before.get, after.get)]

        self.assertEqual(find({"a.rs": BEFORE}, {"a.rs": AFTER.replace("> 0", "> 1")}), ["new$"])
        self.assertEqual(find({"a.rs": BEFORE}, {"a.rs": BEFORE.replace("> 0", "> 1")}), ["old$"])
        self.assertEqual(find({"a.rs": BEFORE}, {"b.rs": BEFORE}), [])

    def test_a_file_names_the_program_and_the_module(self) -> None:
        for path, program, name, other in [
            ("tests/tests/clusters/standbys/copies.rs", "clusters", "standbys::copies::works", "stores::works"),
            ("tests/sim/tests/planted.rs", "planted", "works", "never_works"),
            ("tests/sim/tests/simulation/main.rs", "simulation", "works", "works_twice"),
            ("agent/src/dns/tests/serving.rs", "unit", "dns::tests::serving::works", "dns::works"),
            ("tests/src/linear/check.rs", "unit", "linear::check::tests::works", "linear::tests::works"),
        ]:
            selection = select_test(path, "works")
            self.assertEqual(selection.program, program)
            self.assertRegex(name, selection.pattern)
            self.assertNotRegex(other, selection.pattern)

    def test_each_test_must_fail(self) -> None:
        self.assertEqual(judge({"a": True}, {"a": False}), [])
        faults = judge({"a": True, "b": True, "c": True}, {"a": False, "b": True})
        self.assertEqual(faults, ["c does not exist without the change", "b passes without the change"])
