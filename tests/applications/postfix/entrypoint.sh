#!/bin/sh
# Creates the directories in the volume, and runs the command. Postfix refuses to start if one of its lock files has a second link.
set -eu
mkdir -p /state/spool /state/mail/ann/new
chown -R mail:mail /state/mail
# If the master were the first process, its end would kill running deliveries at once.
trap 'postfix stop; echo the mail system has stopped; exit 0' TERM
"$@" &
wait $!
