#!/usr/bin/env python3
"""Proves that the tests of a commit can fail: they must pass with the commit, and fail without its change of the product.

  cargo xtask prove COMMIT                    takes its new tests, or its changed ones if it has no new ones
  cargo xtask prove COMMIT PROGRAM:NAME...    takes the tests of this program whose names contain NAME, as in clusters:stores::a_volume.
                                              The program of the tests in `src` is `unit`

It works in an overlay of the clone, so it uses what is built already, and leaves the clone unchanged.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path, PurePosixPath
from typing import NamedTuple
from xml.etree import ElementTree

ROOT = Path(__file__).resolve().parents[2]
PRODUCT_DIRECTORIES = ("agent/", "controller/", "crates/", "ctl/", "deploy/", "proto/", "registry/")
REPORT = ROOT / "target/tests/selection.xml"
# Both patterns rely on rustfmt, which ends an item at the indentation at which it begins.
TEST_ITEM = re.compile(r"^#\[cfg\(test\)\]\n(?:#.*\n)*(?:.*[;}]\n|(?:.*\n)+?[})\]];?\n)", re.MULTILINE)
TEST_FUNCTION = re.compile(r"^( *)#\[(?:tokio::)?test\b.*\n(?:.*\n)*?\1(?:async )?fn (\w+)(?:.*\n)+?\1}$", re.MULTILINE)

# Returns the text of a file, or None if it does not exist.
Reader = Callable[[str], str | None]


class Selection(NamedTuple):
    program: str
    # Regular expression for the names of tests.
    pattern: str


def is_product(path: str, read: Reader) -> bool:
    """Manifests count as tests, because these may need a new library, while an unused one does no harm."""
    file = PurePosixPath(path)
    if not path.startswith(PRODUCT_DIRECTORIES) or "tests" in (*file.parts, file.stem) or file.suffix in (".md", ".toml"):
        return False
    parents = [f"{file.parent}.rs", f"{file.parent}/lib.rs", f"{file.parent}/main.rs"]
    return not any(f"mod {file.stem};" in item for parent in parents for item in TEST_ITEM.findall(read(parent) or ""))


def take_back(before: str, after: str) -> str:
    """Returns a Rust file with the product code from before a commit, and the tests from after it."""
    return TEST_ITEM.sub("", before) + "".join(TEST_ITEM.findall(after))


def select_test(path: str, function: str) -> Selection:
    file = PurePosixPath(path).with_suffix("")
    # The first directory `tests` at the top is a crate.
    found = re.fullmatch(r"(?:(?!src/)[^/]+/)+?tests/([^/]+)(/.*)?", str(file))
    is_root = file.name in ("main", "lib", "mod") or (found and not found[2])
    module = "" if is_root else rf"{file.name}::(\w+::)*"
    return Selection(found[1] if found else "unit", f"(^|::){module}{function}$")


def find_tests(paths: list[str], read_before: Reader, read_after: Reader) -> list[Selection]:
    """Returns the new tests in these files, or else the changed ones. A test that has only moved is neither."""

    def list_functions(read: Reader) -> list[tuple[str, str, list[str]]]:
        texts = [(path, read(path) or "") for path in paths if path.endswith(".rs")]
        return [(path, found[2], found[0].split()) for path, text in texts for found in TEST_FUNCTION.finditer(text)]

    before = [(name, words) for _, name, words in list_functions(read_before)]
    changed = [(path, name) for path, name, words in list_functions(read_after) if (name, words) not in before]
    new = [(path, name) for path, name in changed if name not in dict(before)]
    return [select_test(path, name) for path, name in new or changed]


def run_git(*arguments: str) -> str | None:
    result = subprocess.run(["git", "-c", f"safe.directory={ROOT}", "-C", ROOT, *arguments], capture_output=True, check=False)
    return None if result.returncode else result.stdout.decode(errors="surrogateescape")


def require_git(*arguments: str) -> str:
    output = run_git(*arguments)
    return sys.exit(f"error: `git {' '.join(arguments)}` has failed; run it to see the cause") if output is None else output


def run_tests(selections: list[Selection]) -> dict[str, bool] | None:
    """Returns whether each test has passed, or None if no test has run."""
    REPORT.unlink(missing_ok=True)
    programs = {"unit": "not kind(test)"}
    parts = [f"({programs.get(program, f'binary(={program})')} & test(/{pattern}/))" for program, pattern in selections]
    subprocess.run([ROOT / "tools/scripts/test", "select", " | ".join(parts), *{program for program, _ in selections}], check=False)
    if not REPORT.exists():
        return None
    cases = ElementTree.parse(REPORT).iter("testcase")
    return {f"{case.get('classname')} {case.get('name')}": case.find("failure") is None and case.find("error") is None for case in cases}


def judge(with_fix: dict[str, bool], without_fix: dict[str, bool]) -> list[str]:
    """Returns why these results are no proof."""
    faults = [f"{name} does not exist without the change" for name in with_fix if name not in without_fix]
    return faults + [f"{name} passes without the change" for name, has_passed in without_fix.items() if has_passed]


def check_out_in_overlay(commit: str, work: Path) -> None:
    """Hides the clone behind an overlay with the files of the commit. Unchanged files keep their times, so cargo keeps their crates."""
    for name in ("upper", "overlay"):
        (work / name).mkdir()
    # The index of a linked work tree is outside of the overlay.
    shutil.copy2(ROOT / require_git("rev-parse", "--git-path", "index").strip(), work / "index")
    os.environ["GIT_INDEX_FILE"] = str(work / "index")
    shutil.copytree(ROOT / "tools/scripts", work / "scripts")
    options = f"lowerdir={ROOT},upperdir={work}/upper,workdir={work}/overlay"
    if subprocess.run(["mount", "-t", "overlay", "-o", options, "overlay", ROOT], check=False).returncode:
        sys.exit(f"error: cannot mount an overlay with its files in {work}; set TMPDIR to a directory on ext4 outside of the clone")
    os.chdir(ROOT)
    require_git("update-index", "-q", "--refresh")
    require_git("read-tree", "--reset", "-u", commit)
    del os.environ["GIT_INDEX_FILE"]
    # The scripts of an older commit may lack what this one calls.
    shutil.copytree(work / "scripts", ROOT / "tools/scripts", dirs_exist_ok=True)


def take_back_files(paths: list[str], read_before: Reader, read_after: Reader) -> None:
    for path in paths:
        file, before, after = ROOT / path, read_before(path), read_after(path)
        if before is None:
            file.unlink()
            continue
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(take_back(before, after) if after and path.endswith(".rs") else before, errors="surrogateescape")


def prove(work: Path, wanted: str, names: list[str]) -> None:
    commit = (run_git("rev-parse", "--verify", f"{wanted}^{{commit}}") or sys.exit(f"error: there is no commit {wanted}")).strip()

    def read_before(path: str) -> str | None:
        return run_git("show", f"{commit}^:{path}")

    def read_after(path: str) -> str | None:
        return run_git("show", f"{commit}:{path}")

    paths = require_git("diff", "--name-only", "--no-renames", "-z", f"{commit}^", commit).split("\0")[:-1]
    product = [path for path in paths if is_product(path, read_after)]
    if not product:
        sys.exit(f"error: {wanted} does not change the product; name the commit that has the fix")
    named = [Selection(program, re.escape(name)) for program, _, name in (text.partition(":") for text in names)]
    selections = named or find_tests(paths, read_before, read_after)
    if not selections:
        sys.exit(f"error: {wanted} adds and changes no test function; add one, or name a test: cargo xtask prove {wanted} PROGRAM:NAME")
    check_out_in_overlay(commit, work)
    print(f"Running the tests with {wanted}", flush=True)
    with_fix = run_tests(selections)
    if not with_fix or not all(with_fix.values()):
        sys.exit(f"error: the tests do not pass with {wanted}, so their failure would prove nothing; see the output above")
    print(f"Running them without its changes of {', '.join(product)}", flush=True)
    take_back_files(product, read_before, read_after)
    without_fix = run_tests(selections)
    if without_fix is None:
        sys.exit("error: the tests do not build or run without the change, which proves nothing; commit a new interface before the fix")
    if faults := judge(with_fix, without_fix):
        sys.exit("\n".join(f"error: {fault}" for fault in faults) + "\nMake each test depend on the change, or name only those that do.")
    print(f"\nProven. These tests pass with {wanted}, and fail without its change of the product:", *with_fix, sep="\n  ")


def main() -> None:
    match sys.argv[1:]:
        case ["--in-namespace", work, commit, *names]:
            prove(Path(work), commit, names)
        case ["--help" | "-h"]:
            print(__doc__)
        case [commit, *names] if not commit.startswith("-") and all(re.match(r"\w+:[^:]", name) for name in names):
            if os.geteuid() != 0:
                sys.exit("error: cargo xtask prove needs root to mount an overlay; run: sudo tools/scripts/prove.py " + " ".join(sys.argv[1:]))
            with tempfile.TemporaryDirectory(prefix="wharf-prove.", dir=os.environ.get("TMPDIR", "/var/tmp")) as work:
                command = ["unshare", "--mount", sys.executable, "-B", __file__, "--in-namespace", work, commit, *names]
                sys.exit(subprocess.run(command, check=False).returncode)
        case _:
            sys.exit("error: usage: cargo xtask prove COMMIT [PROGRAM:NAME...]")


if __name__ == "__main__":
    # The overlay can have gigabytes, so `timeout` and `kill` must lead to its removal, as Ctrl+C does.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
