#!/usr/bin/env bash
# Installs Wharf on this machine from its packages: a directory or URL with the files that deploy/release or deploy/package writes.
# `wharf machine add` and `wharf upgrade` contain this script, and call its functions through SSH.
set -euo pipefail
user_path=${PATH:-}
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin

# Packages wait here for their installation. Only root may write to it, because it runs them.
downloads=/var/cache/wharf
# URL of the packages that have this script. Only a published script knows it.
published_release=
# SHA-256 that SHA256SUMS must have; empty if any is accepted.
release_checksum=

die() { printf 'error: %s\n' "$*" >&2; exit 1; }
has_program() { command -v "$1" >/dev/null; }

# Prints how Wharf is installed: deb, rpm, archive, or nothing.
find_installation() {
    if [ -e /usr/local/bin/wharf-agent ]; then
        echo archive
    elif [ -e /usr/bin/wharf-agent ]; then
        if has_program rpm && rpm --query --quiet wharf; then echo rpm; else echo deb; fi
    fi
}

# download_with_wget URL: prints a file. wget cannot forbid a redirect from HTTPS to HTTP, so the download fails afterwards.
download_with_wget() {
    local log
    # With one try, a connection that the server has closed after a redirect would be an error.
    if ! { log=$(wget --no-verbose --server-response --no-http-keep-alive --timeout 60 --tries 1 --output-document - "$1" 2>&1 >&3); } 3>&1; then
        tail -n 2 <<<"$log" >&2
        return 1
    fi
    if [[ $1 == https://* ]] && grep -qiE '^ *location:[[:space:]]*(http|ftps?):' <<<"$log"; then
        echo "the server redirects to an address without HTTPS" >&2
        return 1
    fi
}

# read_file RELEASE NAME: prints a file of the directory or URL with the packages.
read_file() {
    # S3 would read a plus sign as a space.
    local url=${1%/}/${2//+/%2B}
    if [[ $1 != http://* && $1 != https://* ]]; then
        cat -- "$1/$2"
    elif has_program curl; then
        # A server that stalls must not block an upgrade for ever.
        curl --fail --silent --show-error --location --proto-redir "=https,${1%%:*}" --connect-timeout 20 --speed-time 60 "$url"
    elif has_program wget; then
        download_with_wget "$url"
    else
        die "this machine has neither curl nor wget; install one of them, or give --from a directory"
    fi || die "cannot read $2 of the packages; check that this file is among them, and that this machine can reach it"
}

# print_checksum: prints the SHA-256 of standard input.
print_checksum() { if has_program sha256sum; then sha256sum; else shasum -a 256; fi | cut -d ' ' -f 1; }

# read_sums RELEASE: prints SHA256SUMS of the packages.
read_sums() {
    local sums
    sums=$(read_file "$1" SHA256SUMS) || exit
    [ -z "$release_checksum" ] || [ "$(print_checksum <<<"$sums")" = "$release_checksum" ] ||
        die "SHA256SUMS of the packages does not have the checksum $release_checksum, so nothing was installed; check the packages"
    printf '%s\n' "$sums"
}

# select_file PATTERN...: reads SHA256SUMS, and prints the checksum and the name of the file that matches the earliest pattern.
select_file() {
    local sums pattern sum name
    sums=$(cat)
    for pattern in "$@"; do
        # shellcheck disable=SC2053 # This is a pattern.
        while read -r sum name; do
            name=${name#\*}
            if [[ $sum =~ ^[0-9a-f]{64}$ && $name =~ ^[A-Za-z0-9._+~-]+$ && $name == $pattern ]]; then
                echo "$sum $name"
                return
            fi
        done <<<"$sums"
    done
    die "SHA256SUMS of the packages lists no package for this machine ($*); deploy/release builds packages for x86-64 and ARM64"
}

# select_package: reads SHA256SUMS, and prints the checksum and the name of the package for this machine. A machine keeps the
# kind of its installation.
select_package() {
    local installation patterns=()
    [ "$(getconf LONG_BIT)" = 64 ] || die "this machine has a 32-bit system; install a 64-bit one"
    installation=$(find_installation)
    if [ "${installation:-deb}" = deb ] && has_program apt-get; then
        patterns+=("wharf_*_$(dpkg --print-architecture).deb")
    elif [ "${installation:-rpm}" = rpm ] && has_program dnf; then
        patterns+=("wharf-*.$(uname -m).rpm")
    fi
    [ "${installation:-archive}" != archive ] || patterns+=("wharf-*-$(uname -m).tar.gz")
    select_file "${patterns[@]}"
}

# find_package RELEASE: prints the checksum and the name of the package for this machine.
find_package() {
    local sums
    sums=$(read_sums "$1") || exit
    select_package <<<"$sums"
}

# has_package CHECKSUM NAME: succeeds if this file is in the downloads.
has_package() { [ -f "$downloads/$2" ] && [ "$(sha256sum <"$downloads/$2")" = "$1  -" ]; }

# store_package CHECKSUM NAME [RELEASE]: copies a package from RELEASE, or from standard input, and verifies it.
store_package() {
    install -d -m 755 "$downloads"
    if [ $# -gt 2 ]; then read_file "$3" "$2"; else cat; fi >"$downloads/$2"
    has_package "$1" "$2" && return
    rm -f "$downloads/$2"
    die "$2 does not have the checksum that SHA256SUMS lists, so it was not installed; copy or build the packages again"
}

# install_with_apt PACKAGE...: installs packages. Their lists are only fetched if necessary, which often takes longer than all the rest.
install_with_apt() {
    # A new cloud machine often still runs apt itself.
    local apt=(env DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 apt-get -qq -y -o DPkg::Lock::Timeout=300)
    local install=("${apt[@]}" install --no-install-recommends --no-remove --allow-downgrades "$@")
    "${install[@]}" && return
    # This completes an installation that was interrupted.
    DEBIAN_FRONTEND=noninteractive dpkg --configure --pending || true
    "${apt[@]}" update || true
    "${install[@]}"
}

# install_rpm FILE: dnf is only asked for missing dependencies, because it first fetches the lists of all repositories. Since
# version 6, rpm can demand a signature. The packages have none, and their checksum is verified already.
install_rpm() { rpm --nosignature --upgrade --oldpackage --replacepkgs "$1" || dnf install --assumeyes --quiet "$1"; }

unpack_archive() {
    local service needed=(tar gzip nftables iproute2 conntrack)
    if ! { has_program tar && has_program gzip && has_program nft && has_program ip && has_program conntrack; }; then
        if has_program apt-get; then
            # The other package of busybox conflicts with this one.
            has_program busybox || needed+=(busybox-static)
            install_with_apt "${needed[@]}"
        elif has_program dnf; then
            dnf install --assumeyes --quiet tar gzip nftables iproute conntrack-tools
        else
            echo "the programs tar, gzip, nft, ip and conntrack are needed; install them" && false
        fi || return
    fi
    # The archive has this file last. Without it, an installation counts as incomplete.
    rm -f /usr/local/share/wharf/version
    # Archives up to version 0.2.0 had the script here, where it would hide the new script.
    rm -f /usr/local/sbin/wharf-setup
    tar -C /usr/local --strip-components=1 --no-overwrite-dir -xzf "$1" || return
    # firewalld does not read /usr/local. The admin may have changed the copies.
    if [ -d /etc/firewalld/services ]; then
        for service in /usr/local/lib/firewalld/services/wharf-*.xml; do
            [ ! -e "$service" ] || [ -e "/etc/firewalld/services/${service##*/}" ] || cp "$service" /etc/firewalld/services
        done
    fi
    systemctl daemon-reload
}

# Prints the missing packages that public registries, backups, Git sources and volumes with a standby need.
list_missing_tools() {
    [ -s /etc/ssl/certs/ca-certificates.crt ] || [ -s /etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem ] ||
        [ -s /etc/ssl/ca-bundle.pem ] || [ -s /etc/ssl/cert.pem ] || echo ca-certificates
    has_program restic || echo restic
    has_program git || echo git
    has_program mkfs.btrfs || ! { grep -qw btrfs /proc/filesystems || modprobe --dry-run btrfs; } &>/dev/null || echo btrfs-progs
}

# Installs them, and prints a warning about those that still lack. Wharf's packages cannot depend on them, because some distributions
# do not have all of them.
install_tools() {
    local missing name log=$downloads/tools.log
    mapfile -t missing < <(list_missing_tools)
    [ "${#missing[@]}" != 0 ] || return 0
    install -d -m 755 "$downloads"
    if has_program apt-get; then
        install_with_apt "${missing[@]}" || true
    else
        for name in "${missing[@]}"; do dnf install --assumeyes --quiet "$name" || true; done
    fi >"$log" 2>&1 </dev/null
    for name in $(list_missing_tools); do
        case $name in
            ca-certificates) echo "cannot install $name (see $log); public registries and Let's Encrypt need it" ;;
            *) echo "cannot install $name (see $log); wharf status names it as soon as the cluster needs it" ;;
        esac
    done
}

# install_package NAME: installs a package of the downloads.
install_package() {
    local log=$downloads/install.log installer=unpack_archive
    [[ $1 != *.deb ]] || installer=install_with_apt
    [[ $1 != *.rpm ]] || installer=install_rpm
    # With its output in a file, the installation also completes if the connection to this machine is lost.
    "$installer" "$downloads/$1" >"$log" 2>&1 </dev/null || {
        tail -n 15 "$log" >&2
        die "cannot install $1; correct the cause above, and try again. The full output is in $log"
    }
    rm -f "$downloads"/wharf[_-]*
}

# copy_programs RELEASE DIRECTORY PATTERN...: copies the programs of an archive to a directory. This needs no root, and also runs
# on macOS.
copy_programs() (
    sums=$(read_sums "$1") && file=$(select_file "${@:3}" <<<"$sums") || exit
    mkdir -p "$2" && work=$(mktemp -d "$2/.wharf.XXXXXX") || die "cannot write to $2; choose another directory"
    trap 'rm -rf "$work"' EXIT
    read_file "$1" "${file#* }" >"$work/archive" || exit
    [ "$(print_checksum <"$work/archive")" = "${file% *}" ] ||
        die "${file#* } does not have the checksum that SHA256SUMS lists, so it was not installed; copy or build the packages again"
    tar -C "$work" --strip-components=1 --no-same-owner -xzf "$work/archive" || exit
    # A rename also replaces a program that is running.
    mv -f "$work"/bin/* "$2"
)

# install_client RELEASE DIRECTORY
install_client() {
    local platform
    platform=$(uname -m)-linux
    if [ "$(uname -s)" = Darwin ]; then
        # In a shell under Rosetta, uname names the emulated processor.
        [ "$(sysctl -n hw.optional.arm64 2>/dev/null)" = 1 ] ||
            die "there is no client for Macs with an Intel processor; use wharf on a machine of the cluster"
        platform=arm64-macos
    fi
    copy_programs "$1" "$2" "wharf-*-client-$platform.tar.gz"
    "$2/wharf" --version || die "$2/wharf does not run on this computer; on Linux, it needs glibc 2.34 or newer"
    echo "installed $2/wharf"
    [[ :$user_path: == *":$2:"* ]] || echo "to use it, run: export PATH=$2:\$PATH"
}

print_usage() {
    cat <<TEXT
Usage: install.sh [--from URL|DIRECTORY] [--join HOST:7400[,HOST:7400...] [--address IP]]
       install.sh [--from URL|DIRECTORY] --client [--to DIRECTORY]

Installs Wharf from its packages, after verifying their checksums. WHARF_RELEASE replaces --from${published_release:+, whose default is
$published_release}.

With --checksum SHA256, accepts only packages whose file SHA256SUMS has this checksum.

With --join, also checks this machine and adds it to a cluster as a node, with the join token in WHARF_TOKEN. An existing
installation stays; wharf upgrade changes it.

With --client, installs or replaces only the command wharf: in ~/.local/bin, or for root in /usr/local/bin.
TEXT
}

main() {
    local release=${WHARF_RELEASE:-$published_release} join='' address=() token=${WHARF_TOKEN:-} package client='' directory=''
    unset WHARF_TOKEN
    while [ $# -gt 0 ]; do
        case $1:${2:-} in
            --from:?*) release=$2 ;;
            --checksum:?*) release_checksum=$2 ;;
            --join:?*) join=$2 ;;
            --address:?*) address=(--address "$2") ;;
            --to:?*) directory=$2 ;;
            --client:*) client=yes && shift && continue ;;
            -h:* | --help:*) print_usage && exit ;;
            *) print_usage >&2 && exit 2 ;;
        esac
        shift 2
    done
    [ -n "$release" ] || die "no packages are given; use --from URL or --from DIRECTORY"
    if [ -n "$client" ]; then
        [ -z "$join" ] || die "a node needs all programs; leave out --client or --join"
        [ -n "$directory" ] || directory=$([ "$(id -u)" = 0 ] && echo /usr/local/bin || echo "$HOME/.local/bin")
        install_client "$release" "$directory"
        return
    fi
    [ -z "$directory" ] || die "only the client can be installed in a directory of your choice; add --client, or leave out --to"
    [ -z "$join" ] || [ -n "$token" ] || die "--join needs WHARF_TOKEN; to print the whole command, run: wharf machine command"
    [ "$(id -u)" = 0 ] || die "the installation needs root; run this command in a shell of root, or install only the client with --client"
    [ -d /run/systemd/system ] || die "this machine does not run systemd; use a system that does"
    if [ -n "$(find_installation)" ]; then
        echo "Wharf is installed already"
    else
        package=$(find_package "$release")
        store_package "${package% *}" "${package#* }" "$release"
        install_package "${package#* }"
        echo "installed ${package#* }"
    fi
    install_tools >&2
    [ -n "$join" ] || return 0
    wharf doctor --local --controller "$join"
    WHARF_TOKEN=$token wharf-setup join "$join" "${address[@]}"
}

# A download that was cut off lacks this line, and does nothing.
[ -n "${only_functions:-}" ] || main "$@"
