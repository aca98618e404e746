# Tests that machines get the programs for backups, and that one command restores a cluster on a new machine. test-machines sources this
# file. The cluster must have the nodes ma and mb, and run the project with its volume on mb. It is the same afterwards.
# shellcheck shell=bash disable=SC2154 # That script sets the variables.

# The new machine is also the SFTP server of the repository.
new_machine=mr
new_number=21
new_address=$subnet.$new_number

restored() { wharf --context restored "$@"; }
serves_restored_site() {
    curl --fail --silent --show-error --noproxy '*' --max-time 5 --cacert "$work/restored.pem" \
        --resolve "new.shop.test:443:$new_address" https://new.shop.test/ | grep -x hello
}
has_restored_data() { restored exec shop/db cat /data/file | grep -x precious; }
has_restored_path() { restored exec notes/app cat /notes/file | grep -x noted; }
has_backup() { wharf volume backups "$1" -o name | grep .; }
has_no_scheduled_job() { local jobs; jobs=$(wharf volume jobs) && ! grep scheduled <<<"$jobs"; }
has_restored_address() { restored get controllers | grep -F "$new_address:7400"; }
# find_last_backup CLIENT: prints the id of the last backup of the volume `data`.
find_last_backup() {
    "$1" volume ls -o json | python3 -c 'import json, sys; print(*(v["last_backup"]["id"] for v in json.load(sys.stdin) if v["name"] == "data"))'
}
list_repository() { run_on "$new_machine" sh -c 'cd /home/ann/repository && find . -type f ! -path "*/locks/*" | sort | sha256sum'; }

# Creates such a cluster, to run these tests alone.
start_original_cluster() {
    succeed wharf machine add ma ann@mb --from "$work/1.0.2" --yes
    succeed apply_project mb
    succeed wharf exec shop/db sh -c 'echo precious >/data/file'
}

test_missing_programs() {
    succeed run_on ma dpkg --purge restic
    check "a node without restic is a problem before a backup fails" status_says "lacks restic"
    refuse "problem: node ma: it lacks restic" wharf doctor ma
    succeed wharf plan --without-node mb
    expect "node ma would remain, but it lacks restic"
    # The machines reach no mirror. They have the file of the package, but may have lost the lists.
    tar -C "$container_system/root" -cf - var/lib/apt/lists | run_on ma tar -C / -xf -
    succeed wharf machine add ma --yes
    expect "ma: install restic"
    check "wharf machine add installs it beside an installed package" run_on ma restic version
    check "and the problem ends" status_omits "lacks restic"
}

# The drill runs beside the original, whose firewalls keep the new machine from its registry.
test_drill() {
    local client before command=(wharf machine add "$new_machine" --from "$work/1.0.2" --restore "$@" --yes)
    before="$(list_repository || echo "no repository") $(list_senders ma 7400) $(wharf get nodes -o name | xargs)"
    refuse "a restore needs a new machine" wharf machine add mb --restore "$@" --yes
    refuse "the context default exists" "${command[@]}" --context default

    "${command[@]}" >"$work/first" 2>&1 </dev/null &
    client=$!
    wait_until 240 grep -q -e "removed node" -e ^error "$work/first" || true
    kill -KILL "$client" 2>/dev/null || true
    wait "$client" 2>/dev/null || true
    grep -q "removed node" "$work/first" || die "FAILED: the restore does not begin: $(cat "$work/first")"
    check "the restore names the age of the state" grep "the backup of the state is from" "$work/first"
    refuse "volume cache_files was not restored.*it has no backup" "${command[@]}"
    expect "restored volume data on $new_machine"
    equals "the volume's last backup is the restored one, which its state did not know" \
        "$(find_last_backup restored)" "$(find_last_backup wharf || echo none)"
    restored certificate authority >"$work/restored.pem"
    check "an interrupted restore continues, and brings back the site with its built image" serves_restored_site
    check "and the data" has_restored_data
    check "and the files of a path" has_restored_path
    refuse --original-is-gone restored backup --now
    equals "the drill leaves the repository, the original and its context alone" \
        "$(list_repository) $(list_senders ma 7400) $(wharf get nodes -o name | xargs)" "$before"
    check "no file has the keys of the cluster" run_on "$new_machine" test ! -e /var/lib/wharf/restore.bak
}

test_activation() {
    local command=(wharf machine add "$new_machine" --restore "$@" --original-is-gone --yes)
    succeed "${command[@]}"
    expect "no longer silent"
    expect "restored is now your current context"
    expect "warning: volume cache_files was not restored"
    succeed wharf context use default
    WHARF_CONTEXT=restored check "status advises the same for a volume without a backup" status_says "wharf volume use cache_files"
    succeed restored volume use cache_files --node "$new_machine"
    succeed "${command[@]}"
    expect "its services run"
    succeed wharf context use default
}

test_restored_reboot() {
    check "the restored site survives a reboot" serves_restored_site
    check "with its data" has_restored_data
}

test_controller_by_hand() {
    local remedy
    run_on "$new_machine" sh -ec 'systemctl disable --quiet --now wharf-controller && rm /etc/wharf/controller.env
        systemd-run --quiet --unit by-hand wharf-controller --data-dir /var/lib/wharf/controller --advertise "$1:7400"' sh "$new_address"
    check "a controller runs without its unit" has_restored_address
    refuse "stays down after a reboot" restored doctor "$new_machine"
    remedy=$(sed -n 's/^problem: .*stays down after a reboot.*run there: //p' "$work/output")
    succeed run_on "$new_machine" sh -c "systemctl stop by-hand && $remedy"
    check "the remedy of wharf doctor keeps its address" has_restored_address
    check "which is in the settings of its unit" run_on "$new_machine" grep -F "$new_address:7400" /etc/wharf/controller.env
}

test_end_of_drill() {
    succeed restored machine rm "$new_machine" --yes
    expect "context restored removed"
    equals "the end of a drill leaves the context of the original" "$(wharf context ls -o name)" default
}

# Writes a stack whose volume gets no backup, and prints its path.
write_unsaved_stack() {
    cat >"$work/cache.yaml" <<TEXT
name: cache
services:
  store: {image: "$subnet.11:5000/busybox:1", command: [sleep, 1d], stop_signal: SIGKILL, restart: always, volumes: ['files:/files']}
volumes: {files: {x-wharf-backup: false}}
TEXT
    echo "$work/cache.yaml"
}

test_first_backups() {
    succeed wharf apply --yes -f "$(write_unsaved_stack)"
    succeed wharf exec cache/store touch /files/one
    echo "correct horse battery" >"$work/password"
    succeed wharf backup --repository "$@" --schedule @yearly
    expect "storing the images of the registry on ma"
    reject 'registry has failed'
    # No file asks for backups.
    cat >"$work/notes.yaml" <<END
name: notes
services:
  app: {image: "$subnet.11:5000/busybox:1", command: sleep 1d, stop_signal: SIGKILL, restart: always, volumes: ["/srv/notes:/notes"]}
END
    succeed wharf apply --yes -f "$work/notes.yaml"
    succeed wharf exec notes/app sh -c 'echo noted >/notes/file'
    succeed wharf backup --volumes "@every 10s"
    check "a volume is saved unasked" has_backup data
    check "and so is a small path" has_backup notes_path.srv.notes
    succeed wharf backup --volumes @yearly
    check "the last of these backups ends" has_no_scheduled_job
    succeed wharf backup --now
}

test_restore() {
    local repository=("sftp:ann@$new_address:/home/ann/repository" --password-file "$work/password"
        --secret-file "ssh_key=$work/key" --secret-file "known_hosts=$work/known_hosts")
    # The clean-up needs the name, and the other tests must not see it.
    machines+=("$new_machine")
    add_ssh_host "$new_machine" "$new_address"
    boot_machine "$new_machine" "$new_number"
    try_step test_first_backups "${repository[@]}"
    try_step test_missing_programs
    try_step test_drill "${repository[@]}"
    if ! has_failed test_drill; then
        try_step test_activation "${repository[@]}"
        cut_power "$new_machine"
        boot_machine "$new_machine" "$new_number"
        try_step test_restored_reboot
        try_step test_controller_by_hand
        try_step test_end_of_drill
    fi

    try_step succeed wharf down notes --volumes --yes
    try_step succeed wharf backup --off
    # Only a failed step leaves this context.
    rm -f "$WHARF_CONFIG_DIR/contexts/restored.json"
    try_step succeed wharf down cache --volumes --yes
    remove_last_machine
}
