"""Records for which content of the sources each shard has passed, and chooses the shards of the gate.

A record has hashes of files instead of a commit, so it survives a rebase, and the number of commits does not matter.
"""

import hashlib
from collections.abc import Iterable
from typing import Any, NamedTuple

Shard = dict[str, Any]
Plan = dict[str, Shard]
# The hash of each file, by its path.
Files = dict[str, str]

CORE = "core"
# With this limit, `deploy/test` ends within 30 minutes on 2 cores, including its installation and its build.
MAX_CORE_SECONDS = 600
MAX_SHARD_SECONDS = 480
# Stands for both hashes after a failure, which leaves only the time of the last pass.
NO_PASS = "-"


class Pass(NamedTuple):
    seconds: int
    # Hash of all sources.
    sources: str
    # Hash of the sources that select the shard.
    selected: str


Passes = dict[str, Pass]
UNKNOWN = Pass(MAX_SHARD_SECONDS, NO_PASS, NO_PASS)


def hash_files(files: Files, starts: Iterable[str] = ("",)) -> str:
    """Returns one hash for the files whose paths begin with one of `starts`."""
    starts = tuple(starts)
    lines = (f"{path}\0{files[path]}\n" for path in sorted(files) if path.startswith(starts))
    return hashlib.sha256("".join(lines).encode(errors="surrogateescape")).hexdigest()[:16]


def list_selecting_paths(shard: Shard) -> list[str]:
    """Returns the starts of the paths whose change selects a shard. Its own tests on clusters need no entry."""
    modules = [start.partition("::")[0] for start in shard["tests"].get("clusters", ())]
    return [*shard.get("paths", ()), *(f"tests/tests/clusters/{module}" for module in modules)]


def create_pass(shard: Shard, files: Files, seconds: int) -> Pass:
    return Pass(max(1, seconds), hash_files(files), hash_files(files, list_selecting_paths(shard)))


def list_missing(plan: Plan, passes: Passes, files: Files) -> list[str]:
    """Returns the shards that have not passed on exactly these files."""
    sources = hash_files(files)
    return [name for name in plan if passes.get(name, UNKNOWN).sources != sources]


def list_changed(plan: Plan, passes: Passes, files: Files) -> list[str]:
    """Returns the shards whose paths have changed since their last pass."""
    return [name for name, shard in plan.items() if passes.get(name, UNKNOWN).selected != create_pass(shard, files, 0).selected]


def order_for_gate(plan: Plan, changed: list[str], commit: str) -> list[str]:
    """Returns the shards of the gate: those of each run, then the changed ones, then the rest. The commit shuffles each group."""

    def rank(name: str) -> tuple[bool, bool, bool, bytes]:
        gate = plan[name].get("gate")
        return gate != "always", gate != "changed", name not in changed, hashlib.sha256(f"{commit} {name}".encode()).digest()

    return sorted((name for name in plan if name != CORE and (name in changed or plan[name].get("gate") != "changed")), key=rank)


def choose_next(plan: Plan, passes: Passes, waiting: list[str], seconds_left: int, core_seconds: int) -> str | None:
    """Returns the first waiting shard that fits, or that must run anyway. The core's time tells this machine's speed."""
    # Many tests wait for timers, which are not faster on a faster machine.
    factor = max(1, core_seconds / passes.get(CORE, UNKNOWN).seconds)
    for name in waiting:
        if "gate" in plan[name] or passes.get(name, UNKNOWN).seconds * factor <= seconds_left:
            return name
    return None


def check_paths(plan: Plan, files: Files) -> list[str]:
    """Returns the faults of the table of paths. After a file was renamed, its old entry would silently select nothing."""
    return [
        f'{name}: no path starts with "{start}"; correct or remove that'
        for name, shard in plan.items()
        for start in shard.get("paths", ())
        if not any(path.startswith(start) for path in files)
    ]


def check_passes(plan: Plan, passes: Passes) -> tuple[list[str], list[str]]:
    """Returns the faults and the warnings of the record."""
    faults = [f"{name} is no shard; remove its line" for name in passes if name not in plan]
    warnings = []
    for name in plan:
        remedy = f"run `deploy/test all {name}`, and commit this file"
        if name not in passes:
            (faults if name == CORE else warnings).append(f"{name} has no recorded time; {remedy}")
        elif name == CORE and passes[name].seconds > MAX_CORE_SECONDS:
            faults.append(f"the core took {passes[name].seconds} s, and may take {MAX_CORE_SECONDS} s; move tests to a shard, {remedy}")
        elif name != CORE and passes[name].seconds > MAX_SHARD_SECONDS:
            warnings.append(f"{name} took {passes[name].seconds} s, and should take at most {MAX_SHARD_SECONDS} s; split it")
    return faults, warnings


def describe_rest(plan: Plan, passes: Passes, files: Files, passed: list[str]) -> list[str]:
    """Returns the lines that say whether everything has passed on these files. `passed` has passed just now."""
    rest = [name for name in list_missing(plan, passes, files) if name not in passed]
    if not rest:
        return ["Everything has passed on the present sources."]
    changed = list_changed(plan, passes, files)
    minutes = round(sum(passes.get(name, UNKNOWN).seconds for name in rest) / 60)
    return [
        "These tests have not passed on the present sources. * marks those whose paths have changed since their last pass:",
        *(f"{'*' if name in changed else ' '} {name:14}{plan[name]['covers']}" for name in rest),
        f"To run them, in about {minutes} minutes after their build: sudo deploy/test all",
    ]


def parse_passes(text: str) -> Passes:
    """Git merges the file by keeping the lines of both sides, so a shard can have several. The last one counts."""
    passes = {}
    for number, line in enumerate(text.splitlines()[1:], 2):
        match line.split():
            case []:
                pass
            case [name, seconds, sources, selected] if seconds.isdecimal() and int(seconds) > 0:
                passes[name] = Pass(int(seconds), sources, selected)
            case _:
                raise ValueError(f"line {number} is not a name with a number and two hashes")
    return passes


def format_passes(plan: Plan, passes: Passes) -> str:
    rows = [("shard", *Pass._fields), *((name, *passes[name]) for name in plan if name in passes)]
    return "".join("\t".join(map(str, row)) + "\n" for row in rows)
