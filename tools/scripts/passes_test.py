"""Tests of the record of passes, and of the gate's choice. `cargo xtask check` runs them."""

import unittest

from passes import (
    NO_PASS,
    Files,
    Pass,
    check_passes,
    check_paths,
    choose_next,
    create_pass,
    describe_rest,
    format_passes,
    list_changed,
    list_missing,
    order_for_gate,
    parse_passes,
)

PLAN = {
    "core": {"covers": "a little", "paths": [""], "tests": {}},
    "crates": {"covers": "units", "gate": "always", "tests": {}},
    "networks": {"covers": "networks", "paths": ["agent/network"], "tests": {"clusters": ["sites::a_site"]}},
    "volumes": {"covers": "volumes", "paths": ["agent/volumes"], "tests": {}},
    "images": {"covers": "images", "paths": ["registry/"], "tests": {}},
    "previous": {"covers": "upgrades", "paths": ["proto/"], "gate": "changed", "tests": {}},
}
FILES = {"agent/network.rs": "1", "agent/volumes/a.rs": "2", "registry/a.rs": "3", "tests/tests/clusters/sites.rs": "4", "docs/a.md": "5"}
FILES["proto/a.proto"] = "7"
PASSES = {name: create_pass(shard, FILES, 300) for name, shard in PLAN.items()}


class Record(unittest.TestCase):
    def test_a_pass_counts_only_for_its_content(self) -> None:
        self.assertEqual(list_missing(PLAN, PASSES, dict(reversed(FILES.items()))), [])
        renamed = {path.replace("a.md", "b.md"): content for path, content in FILES.items()}
        for files in [FILES | {"docs/a.md": "6"}, FILES | {"new": ""}, renamed, {}]:
            self.assertEqual(list_missing(PLAN, PASSES, files), list(PLAN))

    def test_an_interrupted_run_continues_with_the_rest(self) -> None:
        files = FILES | {"docs/a.md": "6"}
        passes = PASSES | {name: create_pass(PLAN[name], files, 60) for name in ["core", "crates", "volumes"]}
        self.assertEqual(list_missing(PLAN, passes, files), ["networks", "images", "previous"])

    def test_paths_select_shards(self) -> None:
        def select(files: Files) -> list[str]:
            return list_changed(PLAN, PASSES, files)

        self.assertEqual(select(FILES), [])
        self.assertEqual(select(FILES | {"docs/a.md": "6"}), ["core"])
        self.assertEqual(select(FILES | {"agent/volumes/new.rs": "6"}), ["core", "volumes"])
        self.assertEqual(select(FILES | {"tests/tests/clusters/sites.rs": "6"}), ["core", "networks"])
        self.assertEqual(select({path: content for path, content in FILES.items() if path != "registry/a.rs"}), ["core", "images"])

    def test_a_shard_without_a_pass_is_selected(self) -> None:
        passes = PASSES | {"images": Pass(300, NO_PASS, NO_PASS)}
        del passes["volumes"]
        self.assertEqual(list_changed(PLAN, passes, FILES), ["volumes", "images"])

    def test_the_last_lines_say_whether_everything_has_passed(self) -> None:
        self.assertEqual(describe_rest(PLAN, PASSES, FILES, []), ["Everything has passed on the present sources."])
        lines = describe_rest(PLAN, PASSES, FILES | {"registry/a.rs": "6"}, ["core", "crates", "networks", "previous"])
        self.assertEqual([line.split() for line in lines[1:-1]], [["volumes", "volumes"], ["*", "images", "images"]])
        self.assertIn("about 10 minutes", lines[-1])

    def test_the_record_and_the_paths_fit_the_plan(self) -> None:
        self.assertEqual((check_passes(PLAN, PASSES), check_paths(PLAN, FILES)), (([], []), []))
        faults, warnings = check_passes(PLAN, PASSES | {"core": Pass(601, "", ""), "images": Pass(481, "", ""), "gone": Pass(1, "", "")})
        self.assertEqual([line.split()[:3] for line in faults], [["gone", "is", "no"], ["the", "core", "took"]])
        self.assertEqual([line.split()[:3] for line in warnings], [["images", "took", "481"]])
        faults = check_paths(PLAN, {"agent/network.rs": "1", "registry/a.rs": "2", "proto/a.proto": "3"})
        self.assertEqual(faults, ['volumes: no path starts with "agent/volumes"; correct or remove that'])

    def test_the_file_survives_a_merge(self) -> None:
        self.assertEqual(parse_passes(format_passes(PLAN, PASSES)), PASSES)
        self.assertEqual(parse_passes("head\ncore\t9\ta\tb\r\ncore\t7\tc\td\n\n"), {"core": Pass(7, "c", "d")})
        for line in ["<<<<<<< HEAD", "core\t0\ta\tb", "core\t2656\t393"]:
            self.assertRaisesRegex(ValueError, "line 2", parse_passes, f"head\n{line}\n")


class Gate(unittest.TestCase):
    def test_changed_shards_come_first_and_the_commit_chooses_among_the_rest(self) -> None:
        orders = {tuple(order_for_gate(PLAN, ["core", "volumes"], f"commit {number}")) for number in range(20)}
        self.assertEqual(orders, {("crates", "volumes", "networks", "images"), ("crates", "volumes", "images", "networks")})

    def test_a_changed_protocol_puts_the_last_version_first(self) -> None:
        changed = list_changed(PLAN, PASSES, FILES | {"proto/a.proto": "8", "agent/volumes/a.rs": "8"})
        orders = {tuple(order_for_gate(PLAN, changed, f"commit {number}")[:3]) for number in range(20)}
        self.assertEqual(orders, {("crates", "previous", "volumes")})

    def test_the_last_version_runs_although_no_time_is_left(self) -> None:
        self.assertEqual(choose_next(PLAN, PASSES, ["previous", "images"], 0, 300), "previous")

    def test_the_first_shard_that_fits_is_next(self) -> None:
        passes = PASSES | {"images": Pass(100, "", "")}
        self.assertEqual(choose_next(PLAN, passes, ["volumes", "images"], 300, 300), "volumes")
        self.assertEqual(choose_next(PLAN, passes, ["volumes", "images"], 300, 400), "images")
        self.assertEqual(choose_next(PLAN, passes, ["volumes", "images"], 299, 100), "images")
        self.assertIsNone(choose_next(PLAN, passes, ["volumes", "images"], 99, 300))

    def test_the_tests_of_the_crates_run_without_time(self) -> None:
        self.assertEqual(choose_next(PLAN, PASSES, ["crates", "images"], -240, 300), "crates")
