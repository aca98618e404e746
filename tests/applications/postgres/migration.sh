#!/bin/sh
# First half of a migration, after which the earlier version could read no entry. No client can reach this server.
set -eu
pg_ctl start --timeout 600 --options "-c listen_addresses=''"
psql -d "$POSTGRES_DB" -c 'ALTER TABLE entries RENAME name TO title'
