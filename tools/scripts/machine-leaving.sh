# Tests the growth to three controllers, and docs/uninstall.md. test-machines sources this file, and calls each function at the step
# that its comment names.
# shellcheck shell=bash disable=SC2154,SC2016 # That script sets the variables, and other shells expand the quoted ones.

# When mb, mc and md are nodes with the label wharf.ssh, and mc has the only controller. Leaves mc and md, each with a controller.
test_growth() {
    check "status names the machine on which the cluster depends" status_says 'the loss of mc would stop the cluster'
    succeed wharf machine add ann@mb --yes
    expect "wharf machine add --controllers 3 .*md"
    # These are the images of its earlier registry.
    run_on mb rm -rf /var/lib/wharf/registry
    answer_prompts "wharf machine add ann@mb" 'Continue?' 0.2 y 'Start a controller on ann@mb and md?' 0.2 y
    check "the third machine brings three controllers" count controllers '"role": "\(voter\|leader\)"' 3
    check "status has no hint any more" status_omits 'would stop the cluster'

    run_on ma rm -rf /var/lib/wharf/registry
    succeed wharf machine add ann@ma --yes
    succeed wharf machine rm mb --force --dry-run
    expect "first: offer to start a controller on ma"
    succeed wharf machine rm mb --controller-to ma --force --yes
    reject 'node activate'
    equals "a free machine has taken the place of the controller" "$(wharf get controllers -o name | sort | xargs)" "ma mc md"
    succeed wharf machine rm ma --force --yes
    check "status names both of two controllers" status_says 'the loss of m[cd] or m[cd] would stop the cluster'
    succeed run_on mb sh -c 'iptables -S INPUT && cat /etc/iptables/rules.v4'
    reject wharf
    print_step "ok: a removed machine closes its ports"
}

# When ma has the Debian package, and is in no cluster. Removes Wharf from it.
test_uninstall() {
    local -x WHARF_CONFIG_DIR=$work/last-config
    local volumes=/var/lib/wharf/agent/volumes commands
    run_on ma find /var/lib/wharf -mindepth 1 -delete
    succeed wharf machine add ann@ma --yes
    succeed import_busybox "$subnet.11:5000/busybox:1"
    mkdir "$work/notes"
    printf 'FROM %s\nVOLUME /state\n' "$subnet.11:5000/busybox:1" >"$work/notes/Dockerfile"
    cat >"$work/notes/compose.yaml" <<TEXT
name: notes
services:
  db: {build: ., command: [sleep, 1d], stop_signal: SIGKILL, restart: always, volumes: ['data:/data']}
volumes: {data: {}}
TEXT
    succeed wharf apply --yes --build -f "$work/notes/compose.yaml"
    succeed wharf exec notes/db sh -c 'echo old >/data/file && echo declared >/state/file'
    succeed wharf volume snapshot notes_data --name old
    succeed wharf exec notes/db sh -c 'echo precious >/data/file'

    add_ssh_host web1 "${addresses[0]}"
    refuse "End the cluster.*Confirm with --yes" wharf machine rm web1
    commands=$(sed -n 's/^    //p' "$root_dir/docs/uninstall.md")
    answer_prompts "set -e; $commands" 'End the cluster' 0.2 y
    expect "web1: .*$volumes/notes_data/_data"
    expect "web1: .*$volumes/notes_data/snapshots/old/_data"
    expect "Wharf is uninstalled from web1"
    equals "volumes, snapshots and the volumes of images stay" \
        "$(run_on ma sh -c 'cd "$1" && cat notes_data/_data/file notes_data/snapshots/old/_data/file notes_db*/_data/file' sh "$volumes" | xargs)" \
        "precious old declared"
    equals "this computer has no context" "$(find "$WHARF_CONFIG_DIR" -path '*/contexts/*' -type f 2>&1)" ""
    equals "the machine has nothing else of Wharf" "$(run_on ma sh -c '
        pgrep -l ^wharf; pgrep -fx "sleep 1d"; getent group wharf; findmnt --list --noheadings | grep -e /run/wharf -e /var/lib/wharf/
        ufw show added | grep wharf; iptables -S | grep WHARF; nft list tables | grep wharf; ip -oneline link | grep -E "^[0-9]+: (wh|vx)"
        ls -d /usr/bin/wharf* /etc/wharf /var/cache/wharf /run/wharf /root/.config/wharf /home/*/.config/wharf 2>/dev/null
        find /etc/systemd/system /usr/lib/systemd/system -name "wharf*"
        find /var/lib/wharf -type f ! -path "*/agent/volumes/*" ! -path "*/registry/store/*" ! -path "*/registry/lock"
        echo end')" end
}
