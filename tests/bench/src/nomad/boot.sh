#!/bin/sh
# Boots a machine with one agent of Nomad, in the network namespace of the caller. Killing this process ends all others.
#
#   boot.sh PROGRAM DIRECTORY CGROUP
#
# DIRECTORY has the file agent.hcl. The file `cgroups` in it lists the cgroups that the caller has to remove afterwards.
set -eu
program=$1 directory=$2 cgroup=$3

if [ $$ != 1 ]; then
    # Nomad's defaults contact other servers. Its settings turn that off, and its network must not allow it either.
    if [ "$(ip -o link show up | wc -l)" != 2 ] || { ip -4 route && ip -6 route; } | grep -q -e default -e via; then
        echo "this network namespace may have a way out, so Nomad is not started" >&2
        exit 1
    fi
    if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
        echo "several nodes of Nomad on one machine need cgroup v1; to measure without Nomad, add: --only wharf" >&2
        exit 1
    fi
    # All nodes use the same names for their cgroups, so each one gets a tree of its own.
    while IFS=: read -r _ controllers own; do
        controllers=${controllers#name=}
        hierarchy=/sys/fs/cgroup/${controllers:-unified}
        [ -e "$hierarchy/cgroup.procs" ] || continue
        parent=$hierarchy${own%/}
        mkdir "$parent/$cgroup"
        echo "$parent/$cgroup $hierarchy" >>"$directory/cgroups"
        if [ "$controllers" = cpuset ]; then
            for file in cpuset.cpus cpuset.mems; do cat "$parent/$file" >"$parent/$cgroup/$file"; done
        fi
    done </proc/self/cgroup
    while read -r tree _; do echo $$ >"$tree/cgroup.procs"; done <"$directory/cgroups"
    exec unshare --cgroup --mount --pid --fork --kill-child --mount-proc sh "$0" "$@"
fi

while read -r tree hierarchy; do mount -n --bind "$tree" "$hierarchy"; done <"$directory/cgroups"
# This hides the sockets of the real machine, such as Docker's.
mount -nt tmpfs run /run
exec "$program" agent -config "$directory/agent.hcl"
