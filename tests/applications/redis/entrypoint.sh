#!/bin/sh
# Takes over the data directory, and runs the server as its own user. The arguments are those of the server.
set -eu
chown -R redis:redis .
exec gosu redis redis-server "$@"
