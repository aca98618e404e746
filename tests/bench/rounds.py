"""Measures whether the rounds of a standby become slower over hours. It needs root, and no cluster.

    unshare --mount python3 rounds.py run MINUTES >LOG
    python3 rounds.py summary LOG

The commands of btrfs are those of agent/src/volumes/standby/store.rs.
"""

import contextlib
import filecmp
import json
import os
import random
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event

MIB = 1 << 20
PAGE = 8192
FILES = {"table": 256 * MIB, "journal": 16 * MIB}
PAGES_PER_COMMIT = 4
COMMIT_PAUSE = 0.25
ROUND_PAUSE = 2
# Expensive rounds get longer pauses, so that the machine can do other work for these hours.
MAX_CPU_SHARE = 0.07
ROUNDS_PER_SAMPLE = 50
SUMMARY_MINUTES = 15


def run(*words):
    return subprocess.run(words, check=True, stdout=subprocess.PIPE, text=True).stdout


@contextlib.contextmanager
def mount_store(root):
    image = root.with_suffix(".img")
    root.mkdir()
    run("fallocate", "--length", "256M", image)
    run("mkfs.btrfs", "--quiet", "--nodiscard", "--nodesize", "8192", image)
    run("mount", "-t", "btrfs", "-o", "loop,noatime,nodiscard,nodev,nosuid,noexec", image, root)
    try:
        device = run("findmnt", "--noheadings", "--output", "SOURCE", root).strip()
        run("losetup", "--direct-io=on", device)
        run("btrfs", "balance", "start", "--force", "-mconvert=single,soft", root)
        run("fallocate", "--length", "2G", image)
        run("losetup", "--set-capacity", device)
        run("btrfs", "filesystem", "resize", "max", root)
        yield root
    finally:
        run("umount", "--lazy", root)


def write_commits(live, stop, durations):
    """Overwrites the next page of the journal and random pages of the table, and syncs both."""
    with open(live / "table", "r+b") as table, open(live / "journal", "r+b") as journal:
        while not stop.wait(COMMIT_PAUSE):
            start = time.monotonic()
            os.pwrite(journal.fileno(), os.urandom(PAGE), len(durations) * PAGE % FILES["journal"])
            os.fdatasync(journal)
            for _ in range(PAGES_PER_COMMIT):
                os.pwrite(table.fileno(), os.urandom(PAGE), random.randrange(0, FILES["table"], PAGE))
            os.fdatasync(table)
            durations.append(time.monotonic() - start)


def send_round(writer, standby, number):
    """Returns the size of the stream."""
    live, snapshot = writer / "live", writer / str(number)
    if number > 1:
        for root in standby, writer:
            run("btrfs", "subvolume", "delete", root / str(number - 2))
    run("btrfs", "subvolume", "find-new", live, "999999999999999")
    run("btrfs", "subvolume", "snapshot", "-r", live, snapshot)
    run("btrfs", "subvolume", "list", "-o", live)
    run("btrfs", "subvolume", "find-new", snapshot, "999999999999999")
    base = ["-p", writer / str(number - 1)] if number else []
    stream = subprocess.check_output(["btrfs", "-q", "send", *base, snapshot])
    subprocess.run(["btrfs", "-q", "receive", "--chroot", "-e", standby], input=stream, check=True)
    run("sync", "--file-system", standby)
    return len(stream)


def log_rounds(writer, standby, minutes, commits):
    """Returns the name of the last snapshot."""
    begin, number, known = time.monotonic(), 0, 0
    while (start := time.monotonic()) < begin + minutes * 60:
        number += 1
        cpu = sum(os.times()[2:4])
        size = send_round(writer, standby, number)
        wall, cpu = time.monotonic() - start, sum(os.times()[2:4]) - cpu
        row = {"minute": (start - begin) / 60, "wall_s": wall, "cpu_s": cpu, "sent_kib": size / 1024}
        row["load"] = os.getloadavg()[0]
        if recent := commits[known:]:
            known += len(recent)
            row["commit_ms"] = statistics.median(recent) * 1000
        if number % ROUNDS_PER_SAMPLE == 1:
            row["extents"] = int(run("filefrag", writer / str(number) / "table").split()[-3])
            row["writer_mib"], row["standby_mib"] = (shutil.disk_usage(root).used / MIB for root in (writer, standby))
        print(json.dumps(row), flush=True)
        time.sleep(max(ROUND_PAUSE, cpu / MAX_CPU_SHARE - wall))
    return str(number)


def measure(minutes):
    with (
        tempfile.TemporaryDirectory(dir="/var/tmp") as directory,
        mount_store(Path(directory, "writer")) as writer,
        mount_store(Path(directory, "standby")) as standby,
        ThreadPoolExecutor() as pool,
    ):
        run("btrfs", "subvolume", "create", writer / "live")
        for name, size in FILES.items():
            (writer / "live" / name).write_bytes(os.urandom(size))
        send_round(writer, standby, 0)
        stop, commits = Event(), []
        load = pool.submit(write_commits, writer / "live", stop, commits)
        try:
            last = log_rounds(writer, standby, minutes, commits)
        finally:
            stop.set()
        load.result()
        is_equal = all(filecmp.cmp(writer / last / name, standby / last / name, shallow=False) for name in FILES)
        print(json.dumps({"rounds": int(last), "commits": len(commits), "copy_is_equal": is_equal}))


def summarise(log):
    rows = [json.loads(line) for line in log.read_text().splitlines()]
    result = rows.pop() if "copy_is_equal" in rows[-1] else "the run has not finished"
    periods = {}
    for row in rows:
        periods.setdefault(int(row["minute"] // SUMMARY_MINUTES) * SUMMARY_MINUTES, []).append(row)
    medians = ["wall_s", "cpu_s", "sent_kib", "commit_ms", "extents", "writer_mib", "standby_mib", "load"]
    print(*(f"{name:>11}" for name in ["from_minute", "rounds", "longest_s", *medians]))
    for minute, period in periods.items():
        cells = [minute, len(period), max(row["wall_s"] for row in period)]
        cells += [statistics.median([row[name] for row in period if name in row] or [float("nan")]) for name in medians]
        print(*(f"{round(cell, 2):11g}" for cell in cells))
    print(result)


match sys.argv[1:]:
    case ["run", minutes]:
        measure(float(minutes))
    case ["summary", log]:
        summarise(Path(log))
    case _:
        sys.exit(__doc__)
