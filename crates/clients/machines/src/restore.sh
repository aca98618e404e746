# What `wharf machine add --restore` does on the first machine. The shell has read actions.sh before.
# shellcheck shell=bash disable=SC2154 # actions.sh sets the variables.

# Decrypted backup of the state, until the controller has restored it.
state_backup=$data/restore.bak

# with_repository LOCATION PASSWORD SFTP_SERVER ACCESS_KEY SECRET_KEY SSH_KEY KNOWN_HOSTS FUNCTION [ARGUMENT...]: calls a function, in
# which run_restic reads this repository. Unused secrets are empty.
with_repository() {
    local ssh='ssh -o BatchMode=yes -o ConnectTimeout=30 -o ServerAliveInterval=60'
    has_program restic || die "it lacks restic, which reads the backups; install it there"
    secrets=$(mktemp -d /run/wharf-restore.XXXXXX)
    trap 'rm -rf "$secrets"' EXIT
    unset RESTIC_REPOSITORY_FILE RESTIC_PASSWORD_FILE RESTIC_PASSWORD_COMMAND
    export RESTIC_REPOSITORY=$1 RESTIC_PASSWORD=$2
    [ -z "$4" ] || export AWS_ACCESS_KEY_ID=$4 AWS_SECRET_ACCESS_KEY=$5
    if [ -n "$6" ]; then
        (umask 077 && printf '%s\n' "$6" >"$secrets/key")
        ssh+=" -o IdentitiesOnly=yes -i $secrets/key"
    fi
    if [ -n "$7" ]; then
        printf '%s\n' "$7" >"$secrets/known_hosts"
        ssh+=" -o UserKnownHostsFile=$secrets/known_hosts"
    fi
    # The original cluster may have a lock, and nothing may change its repository.
    restic_options=(--no-cache --no-lock --quiet)
    [ -z "$3" ] || restic_options+=("--option=sftp.command=$ssh -s $3 sftp")
    # restic 0.18 would keep asking for a missing bucket for 15 minutes.
    [[ $1 != s3:* ]] ||
        ! grep -q 'specified bucket does not exist' < <(timeout 20 restic "${restic_options[@]}" cat config </dev/null 2>&1) ||
        die "the bucket of $1 does not exist; check the location"
    "${@:8}"
}

run_restic() {
    restic "${restic_options[@]}" "$@" </dev/null ||
        die "cannot read $RESTIC_REPOSITORY; see the cause above, and check the location, --password-file and --secret-file"
}

# print_restic_errors: prints why restic cannot open the repository, or nothing if it can.
print_restic_errors() { { restic "${restic_options[@]}" snapshots </dev/null >/dev/null || true; } 2>&1; }

# print_stored_file BACKUP PATH: prints a file of a backup in base64.
print_stored_file() { run_restic dump -- "$1" "$2" | base64 -w 0; }

# list_directory PATH [SFTP_SERVER]: prints the names in a directory of the repository.
list_directory() {
    local words
    if [ -z "${2:-}" ]; then
        [ ! -e "$1" ] || ls -1 -- "$1"
        return
    fi
    read -ra words <<<"$ssh"
    printf '@cd "%s"\n@ls -1\n' "$1" | sftp -q -b - "${words[@]:1}" "${2/#ssh:/sftp:}"
}

# restore_registry BACKUP: gives the registry, which has not started yet, the store in a backup.
restore_registry() {
    local directory=$data/registry
    lock_machine
    ! has_joined registry || die "its registry has started meanwhile, so its images were not replaced"
    install -d -m 700 "$data" "$directory" "$directory/restoring"
    run_restic restore --verify --target "$directory/restoring" -- "$1" >/dev/null
    sync -f "$directory"
    # Only a registry that has run writes this file. Its store may have the only copy of an image.
    [ ! -e "$directory/store/_replica" ] && [ -e "$directory/restored" ] && rm -rf "$directory/store"
    [ ! -e "$directory/store" ] || mv "$directory/store" "$directory/store.before-restore-$(date +%s)"
    touch "$directory/restored"
    mv "$directory/restoring" "$directory/store"
}

# restore_controller ADDRESS SIZE: starts a controller from the backup in standard input.
restore_controller() {
    lock_machine
    install -d -m 700 "$settings" "$data"
    (umask 077 && cat >"$state_backup.part")
    if [ "$(stat -c %s "$state_backup.part")" != "$2" ]; then
        rm "$state_backup.part"
        die "the backup has not arrived completely"
    fi
    mv "$state_backup.part" "$state_backup"
    # The controller ignores --restore once it has restored the backup, so the settings never change.
    (umask 077 && echo "WHARF_CONTROLLER_ARGS=--restore $state_backup --advertise $1:7400" >"$settings/controller.env")
    sync -f "$data" "$settings"
    systemctl daemon-reload
    systemctl enable --quiet wharf-controller
    systemctl restart wharf-controller
}

# Waits until the controller has its own copy of the backup, and deletes the file, which has the keys of the cluster.
await_restored_controller() {
    local restarts
    systemctl start wharf-controller
    restarts=$(count_restarts controller)
    until has_joined controller; do
        if ! is_wanted controller || systemctl is-failed --quiet wharf-controller || [ "$(count_restarts controller)" -ge $((restarts + 3)) ]; then
            print_log controller 15 >&2
            die "the controller cannot restore the backup; see its log above"
        fi
        sleep 0.2
    done
    rm -f "$state_backup" "$data/registry/restored"
}
