# Writes the packages. deploy/package and deploy/release source this file after common.sh.
# shellcheck shell=bash disable=SC2154 # common.sh sets the variables.

install_packages "${packages[@]}" help2man binutils xz-utils git rpm
need_cargo
cd "$root_dir" || exit
out=$(realpath -m "${WHARF_PACKAGE_DIR:-target/package}")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# Some commands, such as grep, fail without a message.
set -o errtrace
trap 'echo "error: ${BASH_SOURCE[0]}:$LINENO has failed; to see its command, run the script with bash -x" >&2' ERR
mkdir -p "$out"

version=$(sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"/\1/p' Cargo.toml)
# In containers, the repository often belongs to another user, and git would refuse to read it.
git=(git -c "safe.directory=$root_dir")
# Between tags, the number of commits makes each version higher than the previous one.
if ! "${git[@]}" tag --points-at HEAD 2>/dev/null | grep -qx "v$version"; then
    version="$version+$("${git[@]}" rev-list --count HEAD 2>/dev/null || echo 0)"
fi
# Tests set the version.
version=${WHARF_PACKAGE_VERSION:-$version}
commit=$("${git[@]}" describe --always --dirty --abbrev=12 --exclude '*' 2>/dev/null || echo 'unknown commit')

# The workflow sets WHARF_BUILD_RELEASE to the URL at which it will publish the files. The client and install.sh use it by default.
if [ -n "${WHARF_BUILD_RELEASE:-}" ]; then
    [[ $WHARF_BUILD_RELEASE =~ ^https?://[A-Za-z0-9._~:/+-]+$ ]] || die "WHARF_BUILD_RELEASE is no plain URL; correct it, or unset it"
    [[ $WHARF_BUILD_RELEASE == */"v$version" ]] ||
        die "version $version cannot be published at $WHARF_BUILD_RELEASE; the tag must be v and the version in Cargo.toml"
fi

# with_version COMMAND...: runs a build. Its programs print the version of the package and the commit for --version.
with_version() { WHARF_BUILD_VERSION="$version ($commit)" "$@"; }

# build_native_programs PROFILE: builds the programs for this machine, unless WHARF_BIN_DIR has them. Sets `bin` to their directory.
build_native_programs() {
    bin=${WHARF_BIN_DIR:-$root_dir/target/$1}
    [ -z "${WHARF_BIN_DIR:-}" ] || return 0
    print_step "Building the programs for this machine, with the profile $1"
    with_version build_programs "$1"
}

# find_newest_version PREFIX FILE...: prints the newest version of the symbols with this prefix, such as GLIBC, that programs need.
find_newest_version() {
    readelf --version-info --wide "${@:2}" | sed -n "s/.*Name: $1_\([0-9.]*\) .*/\1/p" | sort -V | tail -n 1
}

# write_page FILE COMMAND...: writes a manual page with the help that the command prints. The file's extension is the section.
write_page() {
    local name=${1##*/} about
    name=${name%.*}
    "${@:2}" >"$work/help"
    about=$(head -n 1 "$work/help")
    # help2man runs a program with --help, and names the page after that program.
    printf '#!/bin/sh\nexec cat "%s"\n' "$work/help" >"$work/$name"
    chmod +x "$work/$name"
    # Without .nf, all examples would form one paragraph.
    help2man --no-info --section "${1##*.}" --name "${about%.}" --version-string "$version" "$work/$name" |
        sed '/^\.SH EXAMPLES/a .nf' | gzip -9n >"$1.gz"
}

# write_manual DIRECTORY: writes a page for each program and for each command of `wharf`.
write_manual() {
    local name
    mkdir -p "$1"/man{1,8}
    # In section 1, two of these names belong to the commands `wharf controller` and `wharf registry`.
    for name in wharf-{agent,controller,registry}; do write_page "$1/man8/$name.8" "$bin/$name" --help; done
    write_page "$1/man1/wharf.1" "$bin/wharf" --help-all
    for name in $("$bin/wharf" --help-all | sed -n '1,/^Options:/s/^  \([a-z][a-z-]*\) .*/\1/p'); do
        write_page "$1/man1/wharf-$name.1" "$bin/wharf" "$name" --help
    done
}

# Writes the files that are the same for all processors to $work/share. The programs of this machine print most of them.
write_documents() {
    local share=$work/share
    print_step "Writing manual pages and licences"
    mkdir -p "$share"/{bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d,doc/wharf}
    "$bin/wharf" completion bash >"$share/bash-completion/completions/wharf"
    "$bin/wharf" completion zsh >"$share/zsh/vendor-completions/_wharf"
    "$bin/wharf" completion fish >"$share/fish/vendor_completions.d/wharf.fish"
    install -m 644 README.md "$share/doc/wharf"
    install -D -m 644 -t "$share/wharf/proto/wharf/v1" proto/proto/wharf/v1/*.proto
    gzip -9nc CHANGELOG.md >"$share/doc/wharf/changelog.gz"
    [ -z "${WHARF_PACKAGE_QUICK:-}" ] || return 0
    write_manual "$share/man"
    cargo xtask licences >"$share/doc/wharf/copyright"
}

# install_files PROGRAMS DIRECTORY PREFIX: copies all files of a package to the directory. PREFIX is its path after the installation.
install_files() {
    local unit
    install -D -m 755 -t "$2/bin" "${programs[@]/#/$1/}"
    "${STRIP:-strip}" --strip-unneeded "$2"/bin/*
    install -m 755 -t "$2/bin" deploy/wharf-setup
    cp -r "$work/share" "$2"
    install -D -m 644 -t "$2/share/wharf" deploy/lib/common.sh deploy/examples/*.yaml
    echo "$version" >"$2/share/wharf/version"
    install -D -m 644 -t "$2/share/wharf/monitoring" deploy/examples/monitoring/*
    install -D -m 644 -t "$2/lib/sysctl.d" deploy/sysctl.d/*
    install -D -m 644 -t "$2/lib/firewalld/services" deploy/firewalld/*
    for unit in deploy/systemd/*.service; do
        install -D -m 644 -t "$2/lib/systemd/system" "$unit"
        sed -i "s|/usr/local/bin/|$3/bin/|" "$2/lib/systemd/system/$(basename "$unit")"
    done
}

# write_debian_package PROGRAMS ARCHITECTURE: packs the programs of a directory. The architecture has Debian's name.
write_debian_package() {
    local tree=$work/$2 compression=xz libraries
    print_step "Building the Debian package for $2"
    install_files "$1" "$tree/usr" /usr
    # An archive must not have this directory: on Fedora it is a link, which tar would replace.
    mkdir "$tree/usr/sbin"
    mv "$tree"/usr/{bin,sbin}/wharf-setup
    install -D -m 755 -t "$tree/DEBIAN" deploy/debian/{postinst,prerm,postrm}
    install -m 644 -t "$tree/DEBIAN" deploy/debian/templates
    libraries="libc6 (>= $(find_newest_version GLIBC "$tree"/usr/bin/*)), libgcc-s1, libseccomp2 (>= 2.5.0)"
    # A tilde sorts 1.0.0~rc1 before 1.0.0.
    sed "s/@VERSION@/${version//-/\~}/; s/@ARCHITECTURE@/$2/; s/@LIBRARIES@/$libraries/; s/@SIZE@/$(du -sk "$tree/usr" | cut -f1)/" \
        deploy/debian/control >"$tree/DEBIAN/control"
    [ -z "${WHARF_PACKAGE_QUICK:-}" ] || compression=none
    # Higher levels take minutes longer, and save only a seventh.
    dpkg-deb --root-owner-group "-Z$compression" -z1 --build "$tree" "$out/wharf_${version}_$2.deb" >/dev/null
}

# write_rpm ARCHITECTURE PROCESSOR: packs the files of the Debian package for this architecture.
write_rpm() {
    print_step "Building the RPM for $2"
    deploy/rpm/build "$work/$1" "$2" "$out"
}

# pack_files NAME: writes the files that standard input lists, which are in $work, to the archive NAME.tar.gz.
pack_files() {
    tar -C "$work" --owner=0 --group=0 --numeric-owner --no-recursion -cf - -T - | gzip ${WHARF_PACKAGE_QUICK:+-1} >"$out/$1.tar.gz"
}

# write_archive PROGRAMS PROCESSOR: packs the programs of a directory. The processor has the name that `uname -m` prints.
write_archive() {
    local name=wharf-$version-$2
    print_step "Building the archive for $2"
    install_files "$1" "$work/$name" /usr/local
    # The version comes last, so that a machine has it only when all other files are unpacked.
    (cd "$work" && find "$name" ! -path '*/share/wharf/version' && echo "$name/share/wharf/version") | pack_files "$name"
}

# write_client_archive PROGRAMS PLATFORM: packs only `wharf`. Archives whose names end with a processor are for whole machines.
write_client_archive() {
    local name=wharf-$version-client-$2
    print_step "Building the client's archive for $2"
    install -D -m 755 -t "$work/$name/bin" "$1/wharf"
    cp -r "$work/share" "$work/$name"
    rm -rf "$work/$name/share/man/man8"
    (cd "$work" && find "$name") | pack_files "$name"
}

# Adds install.sh, writes SHA256SUMS, and prints the sizes. The directory may also have older versions, which are left out.
write_checksums() (
    install -m 755 deploy/install.sh "$out"
    sed -i "s|^published_release=\$|&${WHARF_BUILD_RELEASE:-}|" "$out/install.sh"
    cd "$out" || exit
    shopt -s nullglob
    files=("wharf_${version}"_*.deb "wharf-$version"-1.*.rpm "wharf-$version"-*.tar.gz)
    sha256sum install.sh "${files[@]}" >SHA256SUMS
    du --apparent-size -h "${files[@]}"
)
