#!/bin/sh
# Takes over the data directory as root, and continues as the server's user. The first start creates the database.
set -eu
if [ "$(id -u)" = 0 ]; then
    mkdir -p /var/run/postgresql
    chown -R postgres:postgres "$PGDATA" /var/run/postgresql
    chmod 700 "$PGDATA"
    exec gosu postgres "$0" "$@"
fi
if [ ! -e "$PGDATA/PG_VERSION" ]; then
    echo "$POSTGRES_PASSWORD" >/tmp/password
    initdb --pwfile /tmp/password --auth-local trust --auth-host scram-sha-256
    rm /tmp/password
    echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
    # No client can reach this temporary server.
    pg_ctl start --timeout 600 --options "-c listen_addresses=''"
    psql -c "CREATE DATABASE $POSTGRES_DB"
    psql -v ON_ERROR_STOP=1 -d "$POSTGRES_DB" -f /etc/postgresql/schema.sql
    pg_ctl stop --timeout 600
    echo "listen_addresses = '*'" >>"$PGDATA/postgresql.conf"
fi
exec "$@"
