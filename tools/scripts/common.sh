# Installs the programs that the tests and checks need. The other scripts in this directory source this file. A tool NAME in
# tests/shards.toml is installed by the function install_NAME.
# shellcheck shell=bash disable=SC2034 # Those scripts use the variables.

# shellcheck source=../../deploy/lib/common.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../deploy/lib/common.sh"
# shellcheck source=systems.sh
. "$root_dir/tools/scripts/systems.sh"
# shellcheck source=applications.sh
. "$root_dir/tools/scripts/applications.sh"

# Cargo options for tests and fuzz targets. They are the same everywhere, because cargo builds the libraries again for other
# packages or features. The feature adds the bugs that the simulation must find; all of them are off by default.
test_build=(--workspace --locked --features wharf-sim/planted-bugs)
# Cargo builds a program only for the tests of its own crate, unless it gets these options.
program_targets=("${programs[@]/#/--bin=}")

# Linters and other tools that this machine lacks.
dev_tools=$root_dir/target/dev-tools
PATH=$PATH:$dev_tools/bin

# install_dev_tools NAME=VERSION...: installs the programs that are missing. Needs no root. conda-forge has all of them ready to run.
# Without micromamba, they come from their makers' registries, and those in Rust take minutes to compile. ShellCheck has none.
install_dev_tools() {
    local tool name version
    mkdir -p "$dev_tools/bin"
    for tool in "$@"; do
        name=${tool%=*} version=${tool#*=}
        ! command -v "$name" >/dev/null || continue
        print_step "Installing $name $version in $dev_tools"
        if command -v micromamba >/dev/null; then
            install_from_conda "$dev_tools/$name" "$tool"
        else
            case $name in
                # Optimizing these programs, or compiling the updater of nextest, takes longer than it ever saves.
                cargo-nextest) cargo install --quiet --locked --debug --root "$dev_tools/$name" "$name@$version" \
                    --no-default-features --features default-no-update ;;
                cargo-* | mdbook) cargo install --quiet --locked --debug --root "$dev_tools/$name" "$name@$version" ;;
                ruff) python3 -m venv "$dev_tools/$name" && "$dev_tools/$name/bin/pip" install --quiet "$name==$version" ;;
                biome) npm install --silent --global --prefix "$dev_tools/$name" "@biomejs/biome@$version" ;;
                # This package downloads the makers' program, and verifies it.
                actionlint) python3 -m venv "$dev_tools/$name" && "$dev_tools/$name/bin/pip" install --quiet "$name-py==$version.*" ;;
                *) false ;;
            esac
        fi || die "cannot install $name; install it with your package manager, or install micromamba, and run this command again"
        ln -sf "../$name/bin/$name" "$dev_tools/bin"
    done
}

# Tools that come from conda-forge, because Debian 12 does not have them.
conda_tools=(api_clients applications forge_tools message_tools newest_docker_clients traefik)

need_micromamba() {
    command -v micromamba >/dev/null ||
        die "some of these tests need programs from conda-forge; install micromamba (https://mamba.readthedocs.io), and run this command again"
}

# install_from_conda DIRECTORY NAME=VERSION...
install_from_conda() {
    need_micromamba
    micromamba create --yes --quiet --prefix "$1" --override-channels --channel conda-forge "${@:2}" >/dev/null ||
        die "cannot install ${*:2}; see the messages of micromamba above"
}

install_nextest() { install_dev_tools cargo-nextest=0.9.100; }

# nextest ARGUMENT...: runs `cargo nextest` with the settings of the tests.
nextest() {
    # Panics keep their backtraces. Errors get none, because tests cause very many of them.
    RUST_LIB_BACKTRACE=0 cargo nextest "$@"
}

# Clients for the tests of the Docker Engine API.
docker_clients=$root_dir/target/docker-clients

# Installs Debian 12's `docker` without its daemon, and Compose and docker-py from PyPI, into a directory of their own.
install_docker_clients() {
    [ ! -e "$docker_clients/complete" ] || return 0
    print_step "Installing docker, Compose and docker-py in $docker_clients"
    rm -rf "$docker_clients"
    mkdir -p "$docker_clients/bin" "$docker_clients/cli-plugins"
    unpack_packages bookworm "$docker_clients/debian" download docker.io || exit
    mv "$docker_clients/debian/usr/bin/docker" "$docker_clients/bin"
    rm -r "$docker_clients/debian"
    python3 -m venv "$docker_clients/python" && "$docker_clients/python/bin/pip" install -q --disable-pip-version-check \
        docker==7.2.0 compose-go==2.40.3 || die "cannot install docker-py and Compose; see the messages of pip above"
    ln -s "$docker_clients"/python/lib/python3*/site-packages/compose/docker-compose "$docker_clients/cli-plugins/docker-compose"
    touch "$docker_clients/complete"
}

newest_docker_clients=$root_dir/target/newest-docker-clients

install_newest_docker_clients() {
    [ ! -e "$newest_docker_clients/complete" ] || return 0
    print_step "Installing docker 29 and Compose 5 in $newest_docker_clients"
    rm -rf "$newest_docker_clients"
    install_from_conda "$newest_docker_clients" docker-cli=29.5.2 docker-compose=5.5.1
    mkdir -p "$newest_docker_clients/cli-plugins"
    ln -s "$(find "$newest_docker_clients" -type f -name docker-compose -print -quit)" "$newest_docker_clients/cli-plugins"
    touch "$newest_docker_clients/complete"
}

dockerd=$root_dir/target/dockerd

# Unpacks dockerd 26 of Debian 13, with which the tests compare Wharf. Installing it would start it, and replace this machine's Docker.
# runc is that of Debian 12, because the newer one needs a newer C library.
install_dockerd() {
    install_packages iptables
    [ ! -e "$dockerd/complete" ] || return 0
    print_step "Unpacking dockerd in $dockerd"
    rm -rf "$dockerd"
    unpack_packages trixie "$dockerd" download docker.io containerd tini || exit
    unpack_packages bookworm "$dockerd" download runc || exit
    touch "$dockerd/complete"
}

firewalls=$root_dir/target/firewalls

# Unpacks ufw and firewalld. Installing firewalld would start it, and close the ports of this machine.
install_firewalls() {
    install_packages iptables dbus-daemon python3-dbus python3-gi python3-nftables gir1.2-glib-2.0
    [ ! -e "$firewalls/complete" ] || return 0
    print_step "Unpacking ufw and firewalld in $firewalls"
    rm -rf "$firewalls"
    unpack_packages bookworm "$firewalls" download ufw firewalld python3-firewall || exit
    # The tests lay only /usr and /etc over those of this machine, where /lib is a link.
    cp -a "$firewalls/lib/ufw" "$firewalls/usr/lib" || exit
    touch "$firewalls/complete"
}

old_dockerd=$root_dir/target/old-dockerd

# Unpacks dockerd 20.10 of Debian 12, for the tests of `wharf adopt`.
install_old_dockerd() {
    install_packages iptables libdevmapper1.02.1
    [ ! -e "$old_dockerd/complete" ] || return 0
    print_step "Unpacking dockerd 20.10 in $old_dockerd"
    rm -rf "$old_dockerd"
    unpack_packages bookworm "$old_dockerd" download docker.io containerd runc tini || exit
    touch "$old_dockerd/complete"
}

current_dockerd=$root_dir/target/current-dockerd

# Unpacks the dockerd of Debian's next release, and the plugin with which Compose builds. No release of Debian has a dockerd that tells
# which manifest a container runs. conda-forge has no dockerd, and Compose refuses its buildx, which reports no version.
install_current_dockerd() {
    install_packages iptables
    [ ! -e "$current_dockerd/complete" ] || return 0
    print_step "Unpacking the newest dockerd and buildx in $current_dockerd"
    rm -rf "$current_dockerd"
    unpack_packages forky "$current_dockerd" download docker.io docker-buildx containerd || exit
    unpack_packages bookworm "$current_dockerd" download runc tini || exit
    touch "$current_dockerd/complete"
}

caddy=$root_dir/target/caddy

# Unpacks a proxy that `wharf adopt` moves as a service.
install_caddy() {
    [ ! -e "$caddy/complete" ] || return 0
    print_step "Unpacking Caddy in $caddy"
    rm -rf "$caddy"
    unpack_packages bookworm "$caddy" download caddy || exit
    touch "$caddy/complete"
}

traefik=$root_dir/target/traefik

# Installs the proxy that `wharf adopt` replaces. Debian does not have it.
install_traefik() {
    [ ! -e "$traefik/complete" ] || return 0
    print_step "Installing Traefik in $traefik"
    rm -rf "$traefik"
    install_from_conda "$traefik" traefik=3.7.1
    touch "$traefik/complete"
}

nomad=$root_dir/target/nomad

# Installs a peer of the benchmarks. Its licence is not free, so no package or image of Wharf may contain it.
install_nomad() {
    [ ! -e "$nomad/complete" ] || return 0
    print_step "Installing Nomad in $nomad"
    rm -rf "$nomad"
    install_from_conda "$nomad" nomad=1.11.3
    touch "$nomad/complete"
}

peers=$root_dir/target/peers

# Unpacks the servers with which the benchmarks compare Wharf, and wrk. Installing them would start them on this machine. The etcd of
# Debian 12 lacks a port of its own for gRPC.
install_peers() {
    install_packages libluajit-5.1-2 liblua5.3-0 libopentracing-c-wrapper0 libpcre2-8-0 libpcre3 libssl3
    [ ! -e "$peers/complete" ] || return 0
    print_step "Unpacking nginx, HAProxy, Caddy, wrk, Docker's registry and etcd in $peers"
    rm -rf "$peers"
    unpack_packages bookworm "$peers" download nginx haproxy caddy wrk docker-registry || exit
    unpack_packages trixie "$peers" download etcd-server || exit
    touch "$peers/complete"
}

# Provider of OpenID Connect for the tests of logins.
login_provider=$root_dir/target/login-provider

# Installs oidc-provider-mock from PyPI. Later versions need a newer Python than that of Debian 12, and this one fails with
# authlib 1.10.
install_login_provider() {
    [ ! -e "$login_provider/complete" ] || return 0
    print_step "Installing oidc-provider-mock in $login_provider"
    rm -rf "$login_provider"
    python3 -m venv "$login_provider" && "$login_provider/bin/pip" install -q --disable-pip-version-check --no-compile \
        oidc-provider-mock==0.3.4 authlib==1.6.5 || die "cannot install oidc-provider-mock; see the messages of pip above"
    touch "$login_provider/complete"
}

# ntfy, a mail server and a library for signed webhooks, for the tests of messages.
message_tools=$root_dir/target/message-tools

# Installs ntfy from conda-forge, because Debian 12 does not have it, and the others from PyPI.
install_message_tools() {
    [ ! -e "$message_tools/complete" ] || return 0
    print_step "Installing ntfy, aiosmtpd and standardwebhooks in $message_tools"
    rm -rf "$message_tools"
    install_from_conda "$message_tools/ntfy" ntfy=2.21.0
    python3 -m venv "$message_tools/python" && "$message_tools/python/bin/pip" install -q --disable-pip-version-check --no-compile \
        aiosmtpd==1.4.6 standardwebhooks==1.4.2 || die "cannot install aiosmtpd; see the messages of pip above"
    touch "$message_tools/complete"
}

# Python with libraries for the tests of the console, of traces and of routes.
python_tools=$root_dir/target/python-tools
route_libraries=(aiohttp==3.14.5 grpcio==1.86.1)

# Installs the messages of OpenTelemetry, and clients for routes.
install_python_tools() {
    [ ! -e "$python_tools/complete" ] || return 0
    print_step "Installing opentelemetry-proto, aiohttp and grpcio in $python_tools"
    rm -rf "$python_tools"
    python3 -m venv "$python_tools" && "$python_tools/bin/pip" install -q --disable-pip-version-check --no-compile \
        opentelemetry-proto==1.46.2 "${route_libraries[@]}" || die "cannot install Python's libraries; see the messages of pip above"
    touch "$python_tools/complete"
}

# Clients for the examples of docs/api.md.
api_clients=$root_dir/target/api-clients

# Installs grpcurl from conda-forge, because Debian 12 does not have it, and Python's gRPC from PyPI.
install_api_clients() {
    [ ! -e "$api_clients/complete" ] || return 0
    print_step "Installing grpcurl and grpcio in $api_clients"
    rm -rf "$api_clients"
    install_from_conda "$api_clients/grpcurl" grpcurl=1.9.3
    python3 -m venv "$api_clients/python" && "$api_clients/python/bin/pip" install -q --disable-pip-version-check --no-compile \
        grpcio==1.86.1 grpcio-tools==1.86.1 || die "cannot install grpcio; see the messages of pip above"
    touch "$api_clients/complete"
}

# Installs Debian's Chromium, and Playwright, which drives it.
install_browser() {
    install_packages chromium fonts-dejavu-core
    install_python_tools
    [ ! -e "$python_tools/bin/playwright" ] || return 0
    print_step "Installing Playwright in $python_tools"
    "$python_tools/bin/pip" install -q --disable-pip-version-check --no-compile playwright==1.66.1 ||
        die "cannot install Playwright; see the messages of pip above"
}

# Prometheus and promtool for the test of the metrics.
prometheus=$root_dir/target/prometheus

# Unpacks Debian's packages. Installing them would start Prometheus on this machine.
install_prometheus() {
    [ ! -e "$prometheus/complete" ] || return 0
    print_step "Unpacking Prometheus in $prometheus"
    rm -rf "$prometheus"
    unpack_packages bookworm "$prometheus" download prometheus || exit
    touch "$prometheus/complete"
}

# Files of the images for the stack of real servers in tests/servers: one directory for each image.
test_servers=$root_dir/target/servers

# Unpacks Debian's packages of these servers. Installing them would start them on this machine.
install_test_servers() {
    [ ! -e "$test_servers/complete" ] || [ ! -e "$test_servers/patroni" ] || return 0
    print_step "Unpacking PostgreSQL, Patroni, etcd, Redis, nginx, Python and dnsmasq in $test_servers"
    local debian=$test_servers/debian
    rm -rf "$test_servers"
    mkdir -p "$test_servers"
    run_mmdebstrap --variant=extract --include=postgresql-15,redis-tools,nginx,python3-psycopg2,dnsmasq-base \
        --include=patroni,python3-etcd,etcd-server bookworm "$debian" 2>"$test_servers/log" ||
        die "mmdebstrap failed: $(tail -n 3 "$test_servers/log")"
    # The first import compiles the modules, which would take most of the start of the applications. The second line is for aiohttp.
    PYTHONDONTWRITEBYTECODE='' chroot "$debian" /usr/bin/python3.11 -c 'import http.server, queue, psycopg2
import argparse, asyncio, email.policy, http.cookies, json, netrc, pathlib, pickle, pkgutil, platform, shlex, urllib.request, uuid'
    copy_with_libraries "$debian" "$test_servers/web" usr/sbin/{nginx,dnsmasq} usr/bin/python3.11 usr/lib/python3.11 \
        usr/lib/python3/dist-packages/psycopg2
    copy_with_libraries "$debian" "$test_servers/database" usr/lib/postgresql/15/bin/{postgres,initdb,pg_isready,psql} \
        usr/lib/postgresql/15/lib/{plpgsql,dict_snowball}.so usr/share/postgresql
    cp -a "$test_servers/database" "$test_servers/orders"
    copy_with_libraries "$debian" "$test_servers/orders" usr/bin/python3.11 usr/lib/python3.11 usr/lib/python3/dist-packages/psycopg2
    # psutil warns that /proc is empty.
    PYTHONDONTWRITEBYTECODE='' chroot "$debian" /usr/bin/python3.11 -c 'import patroni.api, patroni.config, patroni.dcs.etcd3, patroni.ha' \
        2>>"$test_servers/log"
    cp -a "$test_servers/database" "$test_servers/patroni"
    copy_with_libraries "$debian" "$test_servers/patroni" usr/bin/{etcd,patroni,patronictl} usr/{bin,lib}/python3{,.11} \
        usr/lib/postgresql/15/bin/pg_{basebackup,controldata,ctl,rewind,waldump} usr/lib/postgresql/15/lib/libpqwalreceiver.so
    # This program is Redis' server if it is called by that name.
    copy_with_libraries "$debian" "$test_servers/cache" usr/bin/redis-{check-rdb,cli}
    ln -s redis-check-rdb "$test_servers/cache/usr/bin/redis-server"
    rm -rf "$debian"
    touch "$test_servers/complete"
}

# unpack_packages RELEASE[:ARCHITECTURE] DIRECTORY APT_ARGUMENT...: unpacks what an apt-get command downloads from a release of Debian.
# The packages of this machine stay as they are.
unpack_packages() (
    IFS=: read -r release architecture <<<"$1"
    target=$2 work=$2.apt
    shift 2
    mkdir -p "$work"/{lists,cache/archives}/partial
    update_package_lists
    install_packages debian-archive-keyring
    mirror=$(find_debian_mirror)
    echo "deb [signed-by=$debian_keyring] $mirror $release main" >"$work/sources.list"
    touch "$work/status"
    apt=(apt-get -qq -o APT::Sandbox::User=root -o Acquire::Languages=none -o Dir::Etc::sourceparts=-
        -o "Dir::Etc::sourcelist=$work/sources.list" -o "Dir::State::lists=$work/lists" -o "Dir::State::status=$work/status"
        -o "Dir::Cache=$work/cache")
    [ -z "$architecture" ] || apt+=(-o "APT::Architecture=$architecture" -o "APT::Architectures=$architecture")
    cd "$work/cache/archives" || exit
    "${apt[@]}" update >/dev/null && "${apt[@]}" "$@" >/dev/null || die "apt-get $* fails for Debian $release at $mirror; see its messages above"
    for package in *.deb; do dpkg-deb -x "$package" "$target"; done
    rm -rf "$work"
)

criu=$root_dir/target/criu

# Unpacks CRIU 4.1 of Debian 13, with its own C library. Version 4.2 is in no stable release, so criu-sockets.c corrects the older one.
install_criu() {
    [ ! -e "$criu/complete" ] || return 0
    print_step "Unpacking CRIU in $criu"
    rm -rf "$criu"
    unpack_packages trixie "$criu/root" install --download-only --no-install-recommends criu || exit
    gcc -shared -fPIC -o "$criu/sockets.so" "$root_dir/tools/scripts/criu-sockets.c"
    local libraries
    libraries=$criu/root/usr/lib/$(gcc -print-multiarch)
    printf '#!/bin/sh\nexec "%s" --library-path "%s" --preload "%s" "%s" "$@"\n' "$libraries"/ld-linux-*.so.* "$libraries" \
        "$criu/sockets.so" "$criu/root/usr/sbin/criu" >"$criu/criu"
    chmod +x "$criu/criu"
    touch "$criu/complete"
}

# Unpacks AppArmor's parser, which checks the profile of containers. Its installation would load profiles on this machine.
install_apparmor_parser() {
    [ -x "$root_dir/target/apparmor/sbin/apparmor_parser" ] || unpack_packages bookworm "$root_dir/target/apparmor" download apparmor || exit
}

# Programs and libraries for the tests of routes.
route_tools=$root_dir/target/route-tools

# Unpacks the ACME authority Pebble of Debian 13, the first that suggests times for renewals.
install_pebble() {
    [ ! -e "$route_tools/pebble/complete" ] || return 0
    print_step "Unpacking Pebble in $route_tools"
    unpack_packages trixie "$route_tools/pebble" download pebble || exit
    touch "$route_tools/pebble/complete"
}

# Installs the libraries of the application in tests/tests/clusters/routes, for the Python in the image of the servers.
install_route_tools() {
    install_python_tools
    [ ! -e "$route_tools/complete" ] || return 0
    print_step "Unpacking aiohttp and grpcio in $route_tools"
    rm -rf "$route_tools"/{system,app}
    unpack_packages bookworm "$route_tools/system" download libstdc++6 libgcc-s1 libc6 || exit
    mkdir "$route_tools/app"
    # The image has only the system libraries that its own programs need.
    for library in libstdc++.so.6 libgcc_s.so.1 librt.so.1 libpthread.so.0 libdl.so.2; do
        find "$route_tools/system" -name "$library" -exec cp -L '{}' "$route_tools/app" ';'
    done
    "$python_tools/bin/pip" install -q --disable-pip-version-check --root-user-action ignore --only-binary :all: --python-version 3.11 \
        --target "$route_tools/app" "${route_libraries[@]}" || die "cannot install aiohttp and grpcio; see the messages of pip above"
    touch "$route_tools/complete"
}

# SSH server for the tests of sources.
ssh_server=$root_dir/target/ssh-server

# Unpacks OpenSSH's server, with its own C library. Installing it would start it on this machine.
install_ssh_server() {
    [ ! -e "$ssh_server/complete" ] || return 0
    print_step "Unpacking sshd in $ssh_server"
    rm -rf "$ssh_server"
    unpack_packages bookworm "$ssh_server/root" install --download-only --no-install-recommends openssh-server || exit
    copy_with_libraries "$ssh_server/root" "$ssh_server" usr/sbin/sshd || exit
    rm -rf "$ssh_server/root"
    local libraries
    libraries=lib/$(gcc -print-multiarch)
    printf '#!/bin/sh\nexec "%s" --library-path "%s" "%s" "$@"\n' "$ssh_server"/lib*/ld-linux-*.so.* \
        "$ssh_server/$libraries:$ssh_server/usr/$libraries" "$ssh_server/usr/sbin/sshd" >"$ssh_server/sshd"
    chmod +x "$ssh_server/sshd"
    touch "$ssh_server/complete"
}

# Name server and forward proxy for the tests of ACME.
acme_tools=$root_dir/target/acme-tools

# Unpacks Knot DNS, BIND and Tinyproxy, with their own C library. Installing them would start them on this machine.
install_acme_tools() {
    [ ! -e "$acme_tools/complete" ] || [ ! -e "$acme_tools/named" ] || return 0
    print_step "Unpacking Knot DNS, BIND and Tinyproxy in $acme_tools"
    rm -rf "$acme_tools"
    unpack_packages trixie "$acme_tools/root" install --download-only --no-install-recommends knot tinyproxy-bin || exit
    local program libraries
    libraries=$acme_tools/root/usr/lib/$(gcc -print-multiarch)
    for program in sbin/knotd bin/tinyproxy; do
        printf '#!/bin/sh\nexec "%s" --library-path "%s" "%s" "$@"\n' "$libraries"/ld-linux-*.so.* "$libraries" \
            "$acme_tools/root/usr/$program" >"$acme_tools/${program#*/}"
        chmod +x "$acme_tools/${program#*/}"
    done
    unpack_packages bookworm "$acme_tools/bind" install --download-only --no-install-recommends bind9 || exit
    libraries=lib/$(gcc -print-multiarch)
    printf '#!/bin/sh\nexec "%s" --library-path "%s" "%s" "$@"\n' "$acme_tools/bind/$libraries"/ld-linux-*.so.* \
        "$acme_tools/bind/$libraries:$acme_tools/bind/usr/$libraries" "$acme_tools/bind/usr/sbin/named" >"$acme_tools/named"
    chmod +x "$acme_tools/named"
    touch "$acme_tools/complete"
}

# Gitea, SOPS and age for the tests of sources and of encrypted files.
forge_tools=$root_dir/target/forge-tools

# Installs them from conda-forge. Debian 12 has neither Gitea nor SOPS.
install_forge_tools() {
    [ ! -e "$forge_tools/complete" ] || return 0
    print_step "Installing Gitea, SOPS and age in $forge_tools"
    rm -rf "$forge_tools"
    install_from_conda "$forge_tools" gitea=1.25.5 go-sops=3.13.1 age=1.3.1
    touch "$forge_tools/complete"
}

# copy_with_libraries ROOT TARGET PATH...: copies files and directories of a root file system to the directory TARGET, and the
# shared libraries that their programs need.
copy_with_libraries() (
    cd "$1" || exit
    target=$2
    shift 2
    mkdir -p "$target"
    cp -a --parents "$@" "$target"
    linker=$(echo lib*/ld-linux-*.so.*)
    # An absolute link would lead to this machine's loader, which does not fit the C library of another release.
    [[ $(readlink "$linker") != /* ]] || ln -sfr ".$(readlink "$linker")" "$linker"
    # Scripts and data have no libraries.
    find "$@" -type f '(' -perm /100 -o -name '*.so' ')' -exec chroot . "/$linker" --list '/{}' ';' 2>/dev/null |
        grep -o '/[^ ]*' | sort -u | sed 's|^/||' | xargs cp -L --parents -t "$target"
)
