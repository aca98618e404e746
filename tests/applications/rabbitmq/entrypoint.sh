#!/bin/sh
# Generates the settings, takes over the data directory, and runs the command as the server's user. At its first start, the server
# creates the account, a directory that is named after the host, and a cookie that it refuses if others can read it.
set -eu
mkdir -p /etc/rabbitmq /var/log/rabbitmq
cat >/etc/rabbitmq/rabbitmq.conf <<END
default_user = $BROKER_USER
default_pass = $BROKER_PASSWORD
END
chown -R rabbitmq:rabbitmq /var/lib/rabbitmq /var/log/rabbitmq
exec gosu rabbitmq "$@"
