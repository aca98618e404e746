"""Decides which tests belong to the core and to each shard, and answers the questions of `deploy/test`, which runs them.

tests/shards.toml divides the tests. tests/shards.tsv has the last pass of each shard, and passes.py the rules for it.
"""

import hashlib
import json
import os
import signal
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree

import passes as rules
from passes import CORE

ROOT = Path(__file__).resolve().parents[2]
PLAN = ROOT / "tests/shards.toml"
PASSES = ROOT / "tests/shards.tsv"

# No test depends on the text of these files, so a change of them keeps the passes.
UNTESTED = {"ARCHITECTURE.md", "CHANGELOG.md", "CONTRIBUTING.md", "tests/README.md", str(PASSES.relative_to(ROOT))}

MAX_CORE_CLUSTER_TESTS = 45
# Variables that begin like this change what the tests do, or how long they take, except for the harmless ones.
TEST_VARIABLES = ("WHARF_", "PROPTEST_", "UPDATE_EXPECT")
HARMLESS_VARIABLES = {"WHARF_HAS_SESSION", "WHARF_KEEP", "WHARF_TEST_LOG_LINES"}


class Test(NamedTuple):
    program: str
    name: str


def matches(shard, test):
    return test.name.startswith(tuple(shard["tests"].get(test.program, ())))


def find_owners(plan, test):
    """Returns the names of the shards that run a test."""
    if matches(plan[CORE], test):
        return [CORE]
    return [name for name, shard in plan.items() if matches(shard, test)]


def create_filter(plan, name):
    """Returns the filterset with which nextest selects the tests of a shard."""
    parts = []
    for program, starts in plan[name]["tests"].items():
        selection = "not kind(test)" if program == "unit" else f"kind(test) & binary(={program})"
        parts.append(f"({selection} & test(/^({'|'.join(starts)})/))")
    own = " | ".join(parts)
    return own if name == CORE else f"({own}) - ({create_filter(plan, CORE)})"


def check_division(plan, tests):
    """Returns the faults of the plan. `tests` has all tests of the programs that were built."""
    faults = []
    for test in tests:
        owners = find_owners(plan, test)
        if len(owners) != 1:
            faults.append(f"{test.program} {test.name} is in {' and '.join(owners) or 'no shard'}; put it in one shard")
    built = {test.program for test in tests}
    for name, shard in plan.items():
        for program, starts in shard["tests"].items():
            # Without the unit tests, only some programs were built.
            if program in built or "unit" in built:
                names = [test.name for test in tests if test.program == program]
                unused = [start for start in starts if not any(found.startswith(start) for found in names)]
                faults += [f'{name}: no test of {program} starts with "{start}"; correct or remove that' for start in unused]
    count = count_cluster_tests([test for test in tests if matches(plan[CORE], test)])
    if count > MAX_CORE_CLUSTER_TESTS:
        faults.append(f"the core has {count} tests on clusters, and may have {MAX_CORE_CLUSTER_TESTS}; move some to a shard")
    return faults


def check_overlaps(plan: rules.Plan) -> list[str]:
    """Returns the entries that select the tests of another shard. Unlike the division, this shows without a build."""
    entries = [
        (name, Test(program, start))
        for name, shard in plan.items()
        if name != CORE
        for program, starts in shard["tests"].items()
        for start in starts
    ]
    return [
        f'{name}: "{entry.name}" of {entry.program} is also selected by {other}; rename its tests, or narrow that shard'
        for name, entry in entries
        for other in plan
        if other not in (CORE, name) and matches(plan[other], entry)
    ]


def count_cluster_tests(tests):
    return sum(test.program == "clusters" for test in tests)


def read_file(path, parse):
    try:
        return parse(path.read_text())
    except (OSError, ValueError) as error:
        sys.exit(f"error: {path.relative_to(ROOT)}: {error}; correct the file")


def read_tests(path):
    """Returns the selected tests of `cargo nextest list --message-format json`."""
    return [
        Test(suite["binary-name"] if suite["kind"] == "test" else "unit", name)
        for suite in json.loads(Path(path).read_text())["rust-suites"].values()
        for name, case in suite.get("testcases", {}).items()
        if case["filter-match"]["status"] == "matches"
    ]


def run_git(*arguments):
    """Returns the output of Git, or None without a repository. Root must neither fail on a user's clone nor write to it."""
    command = ["git", "--no-optional-locks", "-c", f"safe.directory={ROOT}", "-C", ROOT, *arguments]
    try:
        return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()
    except (OSError, subprocess.CalledProcessError):
        return None


def read_sources() -> rules.Files:
    """Returns the files of the work tree that Git does not ignore, whether they are committed or not. Without a clone, there are none."""
    files = {}
    for name in set((run_git("ls-files", "-z", "--cached", "--others", "--exclude-standard") or "").split("\0")) - UNTESTED:
        path = ROOT / name
        if path.is_symlink():
            files[name] = f"link {os.readlink(path)}"
        elif path.is_file():
            files[name] = f"{path.stat().st_mode & 0o100} {hashlib.sha256(path.read_bytes()).hexdigest()}"
    return files


def find_obstacle(files: rules.Files) -> str | None:
    """Returns why a result would not count for the present sources."""
    for name in sorted(os.environ):
        if name.startswith(TEST_VARIABLES) and name not in HARMLESS_VARIABLES:
            return f"{name} is set"
    return None if files else "this is no clone"


def print_tested_sources() -> None:
    """Prints the hash of the sources that are about to be built, or says why no pass will be recorded."""
    files = read_sources()
    if obstacle := find_obstacle(files):
        print(f"warning: no pass will be recorded, because {obstacle}", file=sys.stderr)
    else:
        print(rules.hash_files(files))


def record_pass(plan: rules.Plan, passes: rules.Passes, name: str, seconds: int, tested_sources: str) -> None:
    files = read_sources()
    if rules.hash_files(files) == tested_sources:
        PASSES.write_text(rules.format_passes(plan, passes | {name: rules.create_pass(plan[name], files, seconds)}))
    else:
        print(f"The pass of {name} is not recorded, because the sources have changed since their build")


def record_failure(plan: rules.Plan, passes: rules.Passes, name: str) -> None:
    """A shard that fails now and then must not keep an earlier pass on the same sources."""
    if name in passes:
        PASSES.write_text(rules.format_passes(plan, passes | {name: rules.Pass(passes[name].seconds, rules.NO_PASS, rules.NO_PASS)}))


def print_next(plan: rules.Plan, passes: rules.Passes, started: list[str], seconds_left: int, core_seconds: int) -> None:
    order = rules.order_for_gate(plan, rules.list_changed(plan, passes, read_sources()), run_git("rev-parse", "HEAD") or "")
    print(rules.choose_next(plan, passes, [name for name in order if name not in started], seconds_left, core_seconds) or "")


def print_report(path):
    """Prints the number of tests in a JUnit report."""
    cases = list(ElementTree.parse(path).iter("testcase"))
    on_clusters = sum(case.get("classname").endswith("::clusters") for case in cases)
    print(f"{len(cases)} tests" + (f", {on_clusters} of them on real clusters" if on_clusters else ""))


def report(path, faults, warnings=()):
    for kind, lines in [("warning", warnings), ("error", faults)]:
        for line in lines:
            print(f"{kind}: {path.relative_to(ROOT)}: {line}", file=sys.stderr)
    if faults:
        sys.exit(1)


def main():
    # The reader ends early if another step has failed.
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    plan, passes = read_file(PLAN, tomllib.loads), read_file(PASSES, rules.parse_passes)
    match sys.argv[1:]:
        case ["names", *names]:
            if unknown := [name for name in names if name not in plan]:
                sys.exit(f"error: there is no shard {unknown[0]}; the names are: {' '.join(plan)}")
            print(*dict.fromkeys(names or plan), sep="\n")
        case ["packages" | "tools" | "tests" as key, *names]:
            print(*sorted({entry for name in names for entry in plan[name].get(key, ())}))
        case ["new-seeds", name]:
            print(plan[name].get("new_seeds", 0))
        case ["filter", name]:
            print(create_filter(plan, name))
        case ["owners", path]:
            print(*sorted({name for test in read_tests(path) for name in find_owners(plan, test)}))
        case ["check-division", path]:
            report(PLAN, check_division(plan, read_tests(path)))
        case ["check"]:
            report(PLAN, rules.check_paths(plan, read_sources()) + check_overlaps(plan))
            report(PASSES, *rules.check_passes(plan, passes))
        case ["next", seconds_left, core_seconds, *started]:
            print_next(plan, passes, started, int(seconds_left), int(core_seconds))
        case ["missing"]:
            print(*rules.list_missing(plan, passes, read_sources()))
        case ["changed"]:
            print(*rules.list_changed(plan, passes, read_sources()))
        case ["tested-sources"]:
            print_tested_sources()
        case ["record", name, seconds, tested_sources]:
            record_pass(plan, passes, name, int(seconds), tested_sources)
        case ["record-failure", name]:
            record_failure(plan, passes, name)
        case ["count", path]:
            print_report(path)
        case ["rest", *passed]:
            print(*rules.describe_rest(plan, passes, read_sources(), passed), sep="\n")
        case _:
            sys.exit(f"error: shards.py does not know the arguments {sys.argv[1:]}")


if __name__ == "__main__":
    main()
