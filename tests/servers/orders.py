"""Commits each order to PostgreSQL and then to SQLite. Arguments: the witness, and the pause after an order.

It records `start NODE COUNT COUNT` after it has checked both databases, and `ok NODE ID TIME` after each order.
"""

import itertools
import os
import shutil
import sqlite3
import subprocess
import sys
import time
from pathlib import Path

import psycopg2

WITNESS, PAUSE, NODE = Path(sys.argv[1]), float(sys.argv[2]), os.environ["WHARF_NODE"]
ACCOUNTS = 1000
CHECKPOINT_SECONDS = 5


def open_postgres():
    if not os.path.exists("/data/db"):
        shutil.rmtree("/data/new", ignore_errors=True)
        options = ["--username=shop", "--auth=trust", "--no-locale", "--data-checksums", "--no-sync"]
        subprocess.run(["initdb", *options, "/data/new"], check=True)
        os.rename("/data/new", "/data/db")
    server = subprocess.Popen(["postgres", "-D", "/data/db", "-h", "", "-k", "/tmp"])
    while server.poll() is None:
        try:
            connection = psycopg2.connect("host=/tmp user=shop dbname=postgres")
            connection.autocommit = True
            return connection.cursor()
        except psycopg2.OperationalError:
            time.sleep(0.2)
    sys.exit("PostgreSQL does not open")


def open_sqlite():
    db = sqlite3.connect("/data/sqlite", isolation_level=None).cursor()
    db.executescript("PRAGMA journal_mode=WAL; PRAGMA synchronous=FULL")
    assert query(db, "PRAGMA integrity_check") == [("ok",)]
    return db


def query(db, statement):
    db.execute(statement)
    return db.fetchall()


def read_confirmed():
    """Returns the node of each confirmed order. The ids of lost orders are used again."""
    nodes = {}
    for word, node, number, _ in map(str.split, WITNESS.read_text().splitlines()):
        if word == "ok":
            nodes[int(number)] = node
        else:
            nodes = {known: node for known, node in nodes.items() if known <= int(number)}
    return nodes


def check_orders(db, confirmed):
    """Returns the number of orders, if they are whole transactions and a prefix of the confirmed orders."""
    db.execute("CREATE TABLE IF NOT EXISTS orders (id integer PRIMARY KEY, node text, note text)")
    db.execute("CREATE TABLE IF NOT EXISTS accounts (id integer PRIMARY KEY, total integer)")
    orders = query(db, "SELECT id, node, note FROM orders ORDER BY id")
    for number, order in enumerate(orders, 1):
        assert order == (number, confirmed.get(number, order[1]), create_note(number)), (number, order)
    assert query(db, "SELECT coalesce(sum(total), 0) FROM accounts") == [(len(orders),)]
    return len(orders)


def create_note(number):
    return f"{number:10}" * 50


def commit_order(db, number, node):
    db.execute("BEGIN")
    db.execute(f"INSERT INTO orders VALUES ({number}, '{node}', '{create_note(number)}')")
    db.execute(f"INSERT INTO accounts VALUES ({number % ACCOUNTS}, 1) ON CONFLICT (id) DO UPDATE SET total = accounts.total + 1")
    db.execute("COMMIT")


with WITNESS.open("a", buffering=1) as witness:
    # The process id in this file can belong to another process in a new container.
    Path("/data/db/postmaster.pid").unlink(missing_ok=True)
    postgres, sqlite, confirmed = open_postgres(), open_sqlite(), read_confirmed()
    found, other = check_orders(postgres, confirmed), check_orders(sqlite, confirmed)
    witness.write(f"start {NODE} {found} {other}\n")
    if other < found:
        commit_order(sqlite, found, confirmed.get(found, NODE))
    checkpoint = time.monotonic()
    for number in itertools.count(found + 1):
        commit_order(postgres, number, NODE)
        commit_order(sqlite, number, NODE)
        witness.write(f"ok {NODE} {number} {time.time():.3f}\n")
        # Otherwise, PostgreSQL would write only its log in so short a life.
        if time.monotonic() > checkpoint + CHECKPOINT_SECONDS:
            postgres.execute("CHECKPOINT")
            checkpoint = time.monotonic()
        time.sleep(PAUSE)
