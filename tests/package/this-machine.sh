#!/usr/bin/env bash
# Installs a release on this machine, starts a cluster, and tries a project on it. Wharf stays installed, so this is for machines that
# are thrown away afterwards, such as the runners of CI.
#
#   sudo tests/package/this-machine.sh RELEASE
set -euo pipefail
# shellcheck source=../../deploy/lib/common.sh
. "$(dirname "$(realpath "$0")")/../../deploy/lib/common.sh"
need_root "$0"
[ $# = 1 ] || die "usage: $0 RELEASE"

bash "$1/install.sh" --from "$1"
wharf-setup
[ -z "${SUDO_USER:-}" ] || runuser -u "$SUDO_USER" -- wharf get nodes || die "FAILED: the user of sudo has a context"
leave_home_of_caller
REGISTRY=$(sed -n 's/.*--advertise \([0-9.]*\).*/\1/p' /etc/wharf/registry.env):5000
export REGISTRY
address=${REGISTRY%:*}

# The build fetches its page from this machine, by a name that only the machine's resolver knows.
public=$(mktemp -d)
echo hello >"$public/greeting"
echo "$address mirror.cloud.test" >>/etc/hosts
busybox httpd -f -p "$address:8000" -h "$public" &
trap 'kill $!' EXIT

import_busybox "$REGISTRY/busybox:1"
# Whether AppArmor allows this depends on the kernel and its settings.
wharf run --rm "$REGISTRY/busybox:1" sh -c 'sleep 60 & kill $!' || die "FAILED: the processes of a container can signal each other"
wharf volume create data --node "$(wharf get nodes -o name)"
wharf apply --yes --build -f "$root_dir/tests/package/project/compose.yaml"

answers() { [ "$(curl --fail --silent --show-error --noproxy '*' --max-time 10 "$@")" = hello ]; }
has_route() {
    wharf certificate authority >"$public/routes.pem" &&
        answers --cacert "$public/routes.pem" --resolve "www.shop.test:443:$address" https://www.shop.test/
}
wait_until 60 answers "http://$address:8080/" || die "FAILED: the published port answers with the page that web has from db"
wait_until 60 has_route || die "FAILED: the route answers"
wharf doctor
print_step "Wharf works on this machine"
