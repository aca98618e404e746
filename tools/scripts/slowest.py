"""Prints the crates that took longest to build, and the tests that took longest to run.

Arguments: the report of `cargo build --timings`, and nextest's JUnit report. Both files have all times.
"""

import json
import sys
from pathlib import Path
from xml.etree import ElementTree

COUNT = 10


def read_crates(path):
    _, _, rest = Path(path).read_text().partition("const UNIT_DATA = ")
    units, _ = json.JSONDecoder().raw_decode(rest)
    return [(unit["duration"], f"{unit['name']} {unit['target'].strip()}") for unit in units]


def read_tests(path):
    cases = ElementTree.parse(path).iter("testcase")
    return [(float(case.get("time")), f"{case.get('classname')} {case.get('name')}") for case in cases]


for kind, path, read in [("crates", sys.argv[1], read_crates), ("tests", sys.argv[2], read_tests)]:
    times = sorted(read(path), reverse=True)
    print(f"Slowest of {len(times)} {kind}, which took {sum(seconds for seconds, _ in times):.0f} s together ({path}):")
    for seconds, name in times[:COUNT]:
        print(f"{seconds:7.0f} s  {name}")
