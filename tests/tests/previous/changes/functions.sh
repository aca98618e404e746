# Functions for the steps of script.yaml. These run in the directory of the project, which is in that of the cluster.
# shellcheck shell=bash

# push NAME VERSION: pushes an image that has this version in /version.
push() {
    echo "$2" >../rootfs/version
    wharf image import ../rootfs "$REGISTRY/$1"
}

# edit OLD NEW: replaces a text of the Compose file.
edit() {
    grep -q "$1" compose.yaml
    sed -i "s|$1|$2|" compose.yaml
}

# write SERVICE TEXT: lets a service write its data.
write() { wharf exec "shop/$1" sh -c "echo $2 >/data/rows"; }

# retry COMMAND...: waits for something that happens by itself. The test limits the time.
retry() { until "$@"; do sleep 0.5; done; }

# lists TEXT ARGUMENT...: succeeds if wharf prints this text.
lists() { wharf "${@:2}" | grep -F "$1"; }

# print_order SERVICE: prints the order of the last start and the last stop of its tasks.
print_order() { wharf logs "shop/$1" | grep -Eo '[0-9.]+ (start|stop)$' | sort -n | tail -n 2 | cut -d ' ' -f 2 | xargs; }
