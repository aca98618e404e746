# Functions for messages, packages and builds, which the other scripts source.
# shellcheck shell=bash disable=SC2034 # Those scripts use the variables.

root_dir=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
packages=(protobuf-compiler libseccomp-dev libc6-dev nftables iproute2 conntrack busybox-static pkg-config gcc curl)
# Needed by a rootless agent: networks in user mode, and subordinate ids for the users of containers.
rootless_packages=(passt slirp4netns uidmap)

# Prints the next step. In CI it starts with the time, which shows how long each step takes.
print_step() { printf '\033[1m==>\033[0m %s%s\n' "${CI:+$(date +%T) }" "$*"; }
die() { printf 'error: %s\n' "$*" >&2; exit 1; }

need_root() {
    [ "$(id -u)" = 0 ] || die "$1 needs root to create network namespaces and containers; run: sudo $1"
}

# sudo can pass on variables that name the caller's directories: with -E, or from /etc/environment as on GitHub's runners. The client
# would then write files of root there, which the caller cannot read. This moves these variables to the list `caller_variables`.
leave_home_of_caller() {
    local home name
    caller_variables=()
    [ "${SUDO_USER:-root}" != root ] || return 0
    home=$(getent passwd "$SUDO_USER" | cut -d : -f 6)
    for name in XDG_CONFIG_HOME WHARF_CONFIG_DIR; do
        [[ ${!name:-} == "$home"/* ]] || continue
        caller_variables+=("$name=${!name}")
        unset "$name"
    done
    export HOME=~root
}

# Updates apt's lists of packages, unless this script has done so.
update_package_lists() {
    [ -z "${has_package_lists:-}" ] || return 0
    apt-get update -qq >/dev/null || die "apt-get update failed; run it yourself to see the cause"
    has_package_lists=1
}

# install_packages NAME...: installs the Debian packages that are missing.
install_packages() {
    local missing=() name
    for name in "$@"; do
        dpkg-query -W -f '${Status}' "$name" 2>/dev/null | grep -q 'ok installed' || missing+=("$name")
    done
    [ ${#missing[@]} -gt 0 ] || return 0
    command -v apt-get >/dev/null || die "cannot install packages without apt-get; install these yourself and run this script again: ${missing[*]}"
    print_step "Installing ${missing[*]}"
    update_package_lists
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null ||
        die "apt-get cannot install ${missing[*]}; run it yourself to see the cause"
}

# Puts cargo in the path. sudo hides the Rust that rustup has installed for its caller, and the distribution's own is often too old.
find_cargo() {
    local home=$HOME
    [ -d "$home/.cargo/bin" ] || [ -z "${SUDO_USER:-}" ] || home=$(getent passwd "$SUDO_USER" | cut -d : -f 6)
    if [[ $(command -v cargo) =~ ^(/usr/bin/cargo|"$home"/.cargo/bin/cargo)?$ ]] && [ -x "$home/.cargo/bin/cargo" ]; then
        export PATH=$home/.cargo/bin:$PATH RUSTUP_HOME=${RUSTUP_HOME:-$home/.rustup}
    fi
    command -v cargo >/dev/null
}

need_cargo() { find_cargo || die "Rust is not installed; install it from https://rustup.rs and run this script again"; }

programs=(wharf wharf-agent wharf-controller wharf-proxy wharf-registry wharf-shim)
# Crates of the installed programs, without those that only tests need.
program_packages=(wharf-ctl wharf-controller wharf-agent wharf-runtime wharf-proxy wharf-registry)

# build_programs PROFILE: builds the programs. The profile quick builds fastest, and dist gives the fastest programs.
build_programs() {
    need_cargo
    # The compiler's allocator (jemalloc) uses huge pages, which saves page faults.
    (cd "$root_dir" && MALLOC_CONF=thp:always,metadata_thp:always cargo build --locked --profile "$1" --bins "${program_packages[@]/#/--package=}") || die "cannot build the programs; see the messages of cargo above"
}

# Prints the packages whose programs a trial can use: WHARF_RELEASE, or those of the repository on GitHub from which this clone was
# made. They are those of the clone's tag, or the newest ones. A clone with changes of its own has none, because the trial is
# meant to run these changes.
find_release() {
    local git=(git -c "safe.directory=$root_dir" -C "$root_dir") origin releases tag
    [ -z "${WHARF_RELEASE:-}" ] || { echo "$WHARF_RELEASE" && return; }
    origin=$("${git[@]}" remote get-url origin 2>/dev/null) || return
    [[ ${origin%.git} =~ ^(https://github.com/|git@github.com:)([^/]+/[^/]+)$ ]] || return
    releases=https://github.com/${BASH_REMATCH[2]}/releases
    if tag=$("${git[@]}" describe --tags --exact-match --match 'v[0-9]*' 2>/dev/null); then
        "${git[@]}" diff --quiet HEAD && echo "$releases/download/$tag"
    else
        "${git[@]}" diff --quiet origin/HEAD 2>/dev/null && echo "$releases/latest/download"
    fi
}

# Puts programs for a trial in target/quick: those of published packages, or else a build without optimisation, which is much faster.
provide_quick_programs() {
    local release
    if release=$(find_release); then
        print_step "Taking the programs from $release"
        only_functions=yes bash -c '. "$0" && copy_programs "$@"' "$root_dir/deploy/install.sh" \
            "$release" "$root_dir/target/quick" "wharf-*-$(uname -m).tar.gz" && return
    fi
    print_step "Building the programs without optimisation. On 2 cores, the first build takes 5 to 10 minutes"
    build_programs quick
}

# wait_until SECONDS COMMAND...: repeats the command until it succeeds. Fails after the timeout.
wait_until() {
    local seconds=$1 deadline
    shift
    deadline=$((SECONDS + seconds))
    until "$@" >/dev/null 2>&1; do
        [ "$SECONDS" -lt "$deadline" ] || return 1
        sleep 0.2
    done
}

# import_busybox NAME: creates an image from this machine's busybox and imports it with the function or command `wharf`.
import_busybox() {
    local rootfs busybox
    rootfs=$(mktemp -d)
    busybox=$(command -v busybox)
    chmod 755 "$rootfs"
    mkdir -p "$rootfs"/{bin,etc,proc,sys,dev,tmp,root,www}
    cp "$busybox" "$rootfs/bin/busybox"
    # A dynamically linked busybox needs its libraries.
    ldd "$busybox" 2>/dev/null | grep -o '/[^ ]*' | while read -r name; do install -D "$name" "$rootfs$name"; done || true
    "$busybox" --list | while read -r name; do [ "$name" = busybox ] || ln -s busybox "$rootfs/bin/$name"; done
    printf 'root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/:/bin/false\n' >"$rootfs/etc/passwd"
    printf 'root:x:0:\nnogroup:x:65534:\n' >"$rootfs/etc/group"
    wharf image import "$rootfs" "$1" --cmd /bin/sh >/dev/null
    rm -rf "$rootfs"
}
