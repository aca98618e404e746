#!/usr/bin/env bash
# Runs one script of rows.yaml for `wharf-bench features`, and prints its wall time in microseconds. The scripts use the
# functions of this file, and the variables of src/features/lab.rs.
#
#   run.sh WAY SCRIPT BEFORE OUTPUT AFTER
set -Eeuo pipefail
[ -z "${TIMEOUT:-}" ] || exec env -u TIMEOUT timeout --verbose --kill-after 2 "$TIMEOUT" bash "$0" "$@"
trap 'echo "failed: ${BASH_COMMAND:0:200}" >&2' ERR
cd "${WORKSPACE:-$HOME}"
export PATH=$PROGRAMS:$TOOLS/newest-docker-clients/bin:$TOOLS/api-clients/grpcurl/bin:$PATH LC_ALL=C NO_COLOR=1
export ID=${ID:-}
# Stack of the way "wharf", which the console and gRPC read, too.
export STACK=${ID}wharf
export TASK='stop_signal: SIGKILL, command: [sleep, 1h]'
# A new version is watched for 5 seconds, which would hide all other costs.
export UNWATCHED='update_config: {monitor: 0s}'

# Each way has its own stack NAME, whose service "box" is called BOX, and its own published PORT.
select_way() {
    export WAY=$1 NAME=$ID${1//[^a-z]/}
    export COMPOSE_PROJECT_NAME=$NAME DOCKER_CONTEXT=dockerd BOX=$NAME-box-1 PORT=8082
    case $1 in
    wharf) BOX=$NAME/box PORT=8080 ;;
    docker) DOCKER_CONTEXT=docker PORT=8081 ;;
    esac
}

# Runs a command for Wharf's client, for docker at Wharf's endpoint, and for dockerd.
for_each_way() { for way in wharf docker dockerd; do (select_way "$way"; "$@"); done; }
client() { if [ "$WAY" = wharf ]; then wharf "$@"; else docker "$@"; fi; }
inside() { client exec "$BOX" sh -c "$1"; }
up() { if [ "$WAY" = wharf ]; then wharf apply --yes; else docker compose up -d; fi; }
download() { curl -fsS "$@"; }
page() { download -b "$CLUSTER/cookies" "$CONSOLE$1"; }

# Sends a form to the console: ACTION FIELD...
post() {
    local field fields=()
    for field in "${@:2}"; do fields+=(--data-urlencode "$field"); done
    download -b "$CLUSTER/cookies" -H "Origin: ${CONSOLE%"/${CONSOLE#http://*/}"}" "${fields[@]}" "$CONSOLE$1"
}

call_grpcurl() {
    grpcurl -cacert "$HOME/ca.pem" -cert "$HOME/cert.pem" -key "$HOME/key.pem" -authority controller.wharf.internal \
        -max-msg-sz 1000000000 "$@"
}

# Calls a method with JSON: SERVICE/METHOD REQUEST. The stored descriptors save the round trips of reflection.
call() { call_grpcurl -protoset "$HOME/api.protoset" -d @ "$CONTROLLER:7400" "wharf.v1.$1" <<<"$2"; }

# Checks of a script's output.
expect() { [ "$1" = "$2" ] || { echo "expected $2, but got ${1:0:200}" >&2; exit 1; }; }
is() { expect "$(cat)" "$1"; }
has_bytes() { expect "$(wc -c)" "$1"; }
has_lines() { expect "$(wc -l)" "$1"; }
has_matches() { expect "$(grep -c -e "$2" || true)" "$1"; }
contains() { [ "$(grep -c -e "$1")" -gt 0 ] || { echo "the output lacks $1" >&2; exit 1; }; }
wait_for() { until "$@" >/dev/null 2>&1; do sleep 0.05; done; }

# Writes compose.yaml with the one service "box": SETTINGS [REST OF THE FILE]
write_box() { printf 'services:\n  box: {image: "%s", %s}\n%s\n' "${BOX_IMAGE:-$IMAGE}" "$1" "${2:-}" >compose.yaml; }

# Writes compose.yaml with the services s1 to sSERVICES: SETTINGS [REST OF THE FILE]
write_services() {
    local number
    {
        echo services:
        for ((number = 1; number <= SERVICES; number++)); do echo "  s$number: {image: '$IMAGE', $1}"; done
        echo "${2:-}"
    } >compose.yaml
}

# Creates a directory with FILES random files of KB kilobytes, in groups of 200. The first one is 0/000.
create_files() {
    local first count size=$((${KB:-2} * 1000))
    for ((first = 0; first < FILES; first += 200)); do
        count=$((FILES - first < 200 ? FILES - first : 200))
        mkdir -p "$1/$first"
        head -c $((count * size)) /dev/urandom | split -d -a 3 -b "$size" - "$1/$first/"
    done
}

write_log() {
    up
    until [[ $(client logs --tail 1 "$BOX") = *finished ]]; do sleep 0.1; done
}

start_swarm() { docker swarm init --advertise-addr "$PEER"; }

# Removes all that begins with ID.
clean_up() {
    local context
    for context in docker dockerd; do
        docker --context "$context" ps --all --format '{{.Names}}' | sed -n "/^${ID}docker.*-1$/p" |
            xargs -r docker --context "$context" rm --force
        docker --context "$context" network ls --format '{{.Name}}' --filter label=com.docker.compose.network |
            sed -n "/^${ID}docker/p" | xargs -r docker --context "$context" network rm
    done
    [ "$(docker info --format '{{.Swarm.LocalNodeState}}')" = inactive ] || docker swarm leave --force
    wharf get stacks -o json | jq -r '.[].name' | sed -n "/^$ID/p" | xargs -r wharf down --yes --volumes --erase
    wharf get volumes -o json | jq -r '.[].name' | sed -n "/^$ID/p" | xargs -r wharf volume rm --yes --erase
    rm -rf "$HOME/rsync/$ID"*
}

# One certificate is dockerd's, its client's, and the CA of both.
create_keys() {
    openssl req -x509 -nodes -subj /CN=peer -newkey ec -pkeyopt ec_paramgen_curve:P-256 -addext "subjectAltName=IP:$PEER" \
        -keyout peer.key -out peer.pem
}

serve_rsync() {
    mkdir -p rsync
    printf 'uid = 0\ngid = 0\nreverse lookup = no\nlog file = %s/rsync.log\n[files]\npath = %s/rsync\nread only = no\n' \
        "$HOME" "$HOME" >rsync.conf
    exec rsync --daemon --no-detach --address "$PEER" --config rsync.conf
}

prepare_clients() {
    local part
    mkdir -p .docker
    jq -n '{cliPluginsExtraDirs: $ARGS.positional}' --args "$TOOLS/newest-docker-clients/cli-plugins" \
        "$TOOLS/current-dockerd/usr/libexec/docker/cli-plugins" >.docker/config.json
    # Docker's API keeps its images in the default registry.
    wharf registry set "$REGISTRY" --cache --default
    wharf context docker --as docker
    docker context create dockerd --docker "host=tcp://$PEER:2376,ca=$HOME/peer.pem,cert=$HOME/peer.pem,key=$HOME/peer.key"
    tar -C rootfs -c . | docker import - "$IMAGE"
    wharf image pull --nodes "$IMAGE"
    for part in ca cert key; do jq -r ".${part}_pem" "$CLUSTER/admin.json" >"$part.pem"; done
    call_grpcurl -protoset-out api.protoset "$CONTROLLER:7400" describe
}

select_way "$1"
eval "$3" >/dev/null
started=$EPOCHREALTIME
if [ -n "$4" ]; then eval "$2" | eval "$4" >&2; else eval "$2" >/dev/null; fi
ended=$EPOCHREALTIME
eval "$5" >/dev/null
echo $((${ended/./} - ${started/./}))
