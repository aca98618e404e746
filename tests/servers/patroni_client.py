"""Inserts ids from its argument upwards into the primary of Patroni. Prints `ok MEMBER ID` after each commit."""

import itertools
import sys
import time
from pathlib import Path

import psycopg2

ADDRESS = (
    "postgresql://postgres@db-1,db-2,db-3/postgres"
    "?target_session_attrs=read-write&connect_timeout=3&keepalives_idle=5&keepalives_interval=1&tcp_user_timeout=10000"
)

numbers = itertools.count(int(sys.argv[1]))
while True:
    try:
        connection = psycopg2.connect(ADDRESS, password=Path("/run/secrets/postgres-password").read_text().strip())
        connection.autocommit = True
        db = connection.cursor()
        db.execute("CREATE TABLE IF NOT EXISTS orders (id integer PRIMARY KEY)")
        for number in numbers:
            db.execute("INSERT INTO orders VALUES (%s)", [number])
            print("ok", connection.info.host, number, flush=True)
            time.sleep(0.05)
    except psycopg2.Error as error:
        print("failed:", error, flush=True)
        time.sleep(1)
