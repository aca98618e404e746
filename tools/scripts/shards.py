"""Decides which tests belong to the core and to each shard, and which shard runs next. `deploy/test` runs them.

tests/shards.toml divides the tests. tests/shards.tsv has the last pass of each shard.
"""

import json
import os
import signal
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree

ROOT = Path(__file__).resolve().parents[2]
PLAN = ROOT / "tests/shards.toml"
PASSES = ROOT / "tests/shards.tsv"

CORE = "core"
# With these limits, `deploy/test` ends within 30 minutes on 2 cores, including its installation and its build.
MAX_CORE_CLUSTER_TESTS = 45
MAX_CORE_SECONDS = 600
MAX_SHARD_SECONDS = 480
# Ages of a shard's last pass, in commits.
MAX_AGE = 200
WARNING_AGE = 150
# Variables that begin like this change what the tests do, or how long they take, except for the harmless ones.
TEST_VARIABLES = ("WHARF_", "PROPTEST_", "UPDATE_EXPECT")
HARMLESS_VARIABLES = {"WHARF_HAS_SESSION", "WHARF_KEEP", "WHARF_TEST_LOG_LINES"}


class Pass(NamedTuple):
    # Number of commits in the branch. Unlike a hash, it survives a rebase.
    commits: int
    seconds: int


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


def count_cluster_tests(tests):
    return sum(test.program == "clusters" for test in tests)


def check_passes(plan, passes, commits, passed):
    """Returns the faults and the warnings of the recorded passes. `passed` are the shards that have passed just now."""
    faults = [f"{name} is not in {PLAN.name}; remove its line" for name in passes if name not in plan]
    warnings = []
    for name in plan:
        remedy = f"run `deploy/test all {name}`, and commit {PASSES.name}"
        if name not in passes:
            (warnings if name in passed and name != CORE else faults).append(f"{name} has no recorded pass; {remedy}")
            continue
        # After commits were squashed, the branch has fewer than the record.
        age, seconds = abs(commits - passes[name].commits), passes[name].seconds
        if age > MAX_AGE and name not in passed:
            faults.append(f"{name} has not run for {age} commits, and may wait for {MAX_AGE}; {remedy}")
        elif age > WARNING_AGE:
            warnings.append(f"the recorded pass of {name} is {age} commits old; {remedy}")
        if name == CORE and seconds > MAX_CORE_SECONDS:
            faults.append(f"the core took {seconds} s, and may take {MAX_CORE_SECONDS} s; move tests to a shard, {remedy}")
        elif name != CORE and seconds > MAX_SHARD_SECONDS:
            warnings.append(f"{name} took {seconds} s, and should take at most {MAX_SHARD_SECONDS} s; split it")
    return faults, warnings


def choose_next(plan, passes, started, seconds_left, core_seconds):
    """Returns the shard that has waited longest among those that fit, or None. The core's time tells this machine's speed."""
    last = {name: passes.get(name, Pass(0, MAX_SHARD_SECONDS)) for name in plan}
    # Many tests wait for timers, which are not faster on a faster machine.
    factor = max(1, core_seconds / last[CORE].seconds)
    fitting = [name for name in plan if name not in started and last[name].seconds * factor <= seconds_left]
    return min(fitting, key=lambda name: last[name].commits, default=None)


def describe_rest(plan, passes, started):
    """Returns the lines that name the tests that have not run."""
    rest = [name for name in plan if name not in started]
    if not rest:
        return []
    minutes = round(sum(passes[name].seconds for name in rest if name in passes) / 60)
    arguments = "" if len(rest) == len(plan) - 1 and CORE in started else " " + " ".join(rest)
    return [
        "These tests have not run:",
        *(f"  {name:12}{plan[name]['covers']}" for name in rest),
        f"To run them, in about {minutes} minutes after their build: sudo deploy/test all{arguments}",
    ]


def parse_passes(text):
    """Git merges the file by keeping the lines of both sides, so a shard can have several. The latest pass counts."""
    passes = {}
    for number, line in enumerate(text.splitlines()[1:], 2):
        match line.split():
            case []:
                pass
            case [name, commits, seconds] if commits.isdecimal() and seconds.isdecimal() and int(seconds) > 0:
                passes[name] = max(Pass(int(commits), int(seconds)), passes.get(name, Pass(0, 0)))
            case _:
                raise ValueError(f"line {number} is not a name with two numbers")
    return passes


def read_file(path, parse):
    try:
        return parse(path.read_text())
    except (OSError, ValueError) as error:
        sys.exit(f"error: {path.relative_to(ROOT)}: {error}; correct the file")


def write_passes(plan, passes):
    rows = [f"{name}\t{passes[name].commits}\t{passes[name].seconds}\n" for name in plan if name in passes]
    PASSES.write_text("shard\tcommits\tseconds\n" + "".join(rows))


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


def count_commits():
    """Returns None without the whole history."""
    if run_git("rev-parse", "--is-shallow-repository") != "false":
        return None
    return int(run_git("rev-list", "--count", "HEAD"))


def require_commits():
    return count_commits() or sys.exit("error: the ages of the shards need a clone with the whole history; run: git fetch --unshallow")


def find_obstacle():
    """Returns why a pass would not count for the present commit, or None."""
    for name in sorted(os.environ):
        if name.startswith(TEST_VARIABLES) and name not in HARMLESS_VARIABLES:
            return f"{name} is set"
    if count_commits() is None:
        return "this is no clone with the whole history"
    if changes := run_git("status", "--porcelain", "--", ".", f":!{PASSES.relative_to(ROOT)}"):
        return f"{changes.splitlines()[0].split(maxsplit=1)[1]} is not committed"
    return None


def print_tested_commit():
    """Prints the commit that is about to be built, or says why no pass will be recorded."""
    if obstacle := find_obstacle():
        print(f"warning: no pass will be recorded, because {obstacle}", file=sys.stderr)
    else:
        print(run_git("rev-parse", "HEAD"))


def record_pass(plan, passes, name, seconds, tested_commit):
    obstacle = find_obstacle() if run_git("rev-parse", "HEAD") == tested_commit else "another commit was built"
    if obstacle:
        print(f"The pass of {name} is not recorded, because {obstacle}")
    else:
        write_passes(plan, passes | {name: Pass(count_commits(), max(1, seconds))})


def print_report(path):
    """Prints the number of tests in a JUnit report."""
    cases = list(ElementTree.parse(path).iter("testcase"))
    on_clusters = sum(case.get("classname").endswith("::clusters") for case in cases)
    print(f"{len(cases)} tests" + (f", {on_clusters} of them on real clusters" if on_clusters else ""))


def report(path, faults, warnings=()):
    for kind, lines in [("warning", warnings), ("error", faults)]:
        for line in lines:
            print(f"{kind}: {path.relative_to(ROOT)}: {line}", file=sys.stderr)
    sys.exit(bool(faults))


def main():
    # The reader ends early if another step has failed.
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    plan, passes = read_file(PLAN, tomllib.loads), read_file(PASSES, parse_passes)
    match sys.argv[1:]:
        case ["names", *names]:
            if unknown := [name for name in names if name not in plan]:
                sys.exit(f"error: there is no shard {unknown[0]}; the names are: {' '.join(plan)}")
            print(*dict.fromkeys(names or plan), sep="\n")
        case ["packages" | "tools" | "tests" as key, *names]:
            print(*sorted({entry for name in names for entry in plan[name].get(key, ())}))
        case ["filter", name]:
            print(create_filter(plan, name))
        case ["owners", path]:
            print(*sorted({name for test in read_tests(path) for name in find_owners(plan, test)}))
        case ["check-division", path]:
            report(PLAN, check_division(plan, read_tests(path)))
        case ["check-history"]:
            require_commits()
        case ["check-passes", *passed]:
            report(PASSES, *check_passes(plan, passes, require_commits(), passed))
        case ["next", seconds_left, core_seconds, *started]:
            print(choose_next(plan, passes, started, int(seconds_left), int(core_seconds)) or "")
        case ["tested-commit"]:
            print_tested_commit()
        case ["record", name, seconds, tested_commit]:
            record_pass(plan, passes, name, int(seconds), tested_commit)
        case ["count", path]:
            print_report(path)
        case ["rest", *started]:
            print(*describe_rest(plan, passes, started), sep="\n")
        case _:
            sys.exit(f"error: shards.py does not know the arguments {sys.argv[1:]}")


if __name__ == "__main__":
    main()
