# Releases for the tests of upgrades. On machines, each is a directory in $work, which has the name of its version.
# shellcheck shell=bash disable=SC2154 # cloud.sh and the test set the variables.

# The last released version, and its feature level. build-previous builds its programs.
# shellcheck disable=SC2034
released_commit=ed7807967
released_level=9
# A test on machines starts at this level, and its upgrade raises it. So it is the released level only if the source has a newer one.
start_level=$released_level
grep -q "Level = Level($((released_level + 1)));" "$root_dir/crates/cluster/model/src/level.rs" || start_level=$((released_level - 1))

# build_release VERSION deb|all: builds a release from optimised programs, or from those in WHARF_BIN_DIR.
build_release() { WHARF_PACKAGE_DIR=$work/$1 WHARF_PACKAGE_VERSION=$1 WHARF_PACKAGE_QUICK=$2 "$root_dir/deploy/package" >/dev/null; }

# derive_release FROM VERSION [COMMAND...]: copies the Debian package of a release, and its RPM if it has one, to a release with another
# version. The command can change the files, which are in its working directory.
derive_release() {
    local from=$1 version=$2
    shift 2
    dpkg-deb --raw-extract "$work/$from"/*.deb "$work/derived"
    sed -i "s/^Version: .*/Version: $version/" "$work/derived/DEBIAN/control"
    echo "$version" >"$work/derived/usr/share/wharf/version"
    (cd "$work/derived" && "$@")
    mkdir "$work/$version"
    dpkg-deb --root-owner-group -Znone --build "$work/derived" "$work/$version" >/dev/null
    if compgen -G "$work/$from/*.rpm" >/dev/null; then
        WHARF_PACKAGE_QUICK=all "$root_dir/deploy/rpm/build" "$work/derived" "$(uname -m)" "$work/$version"
    fi
    rm -r "$work/derived"
}

write_checksums() { (cd "$work/$1" && sha256sum wharf[_-]* >SHA256SUMS); }

# A command for derive_release.
lower_level() { sed -i "/^ExecStart=/i Environment=WHARF_MAX_LEVEL=$start_level" usr/lib/systemd/system/wharf-controller.service; }

# Below the newest level, the column LEVEL has a text such as "5 of 6".
has_newest_level() { wharf get controllers >"$work/output" && grep -q LEVEL "$work/output" && ! grep '[0-9] of [0-9]' "$work/output"; }

# Without optimisation, the programs are so large that packing, copying and hashing them would take most of a test's time. So the packages
# of a linked release have links to copies that all machines have.

# copy_programs ROOT PROGRAM...: gives a system these copies of the programs in WHARF_BIN_DIR.
copy_programs() {
    mkdir -p "$1/opt/wharf"
    (cd "$WHARF_BIN_DIR" && cp "${@:2}" "$1/opt/wharf")
}

# link_programs DIRECTORY PROGRAM...: replaces programs of a package with links.
link_programs() {
    local directory=$1
    shift
    ln -sf "${@/#//opt/wharf/}" "$directory"
}

# build_linked_release VERSION deb|all PROGRAM...: builds a release that has links instead of these programs.
build_linked_release() {
    local version=$1 kinds=$2 program archive
    shift 2
    mkdir "$work/small"
    ln -s "$WHARF_BIN_DIR"/wharf{,-agent,-controller,-proxy,-registry,-shim} "$work/small"
    for program in "$@"; do ln -sf /bin/true "$work/small/$program"; done
    WHARF_BIN_DIR=$work/small build_release "$version" "$kinds"
    mv "$work/$version" "$work/unlinked"
    derive_release unlinked "$version" link_programs usr/bin "$@"
    [ "$kinds" = all ] || return 0
    archive=$(basename "$work"/unlinked/*.tar.gz)
    mkdir "$work/unpacked"
    tar -C "$work/unpacked" -xzf "$work/unlinked/$archive"
    link_programs "$work"/unpacked/*/bin "$@"
    (cd "$work/unpacked" && tar -cf - wharf-*) | gzip -1 >"$work/$version/$archive"
    mv "$work/unlinked/install.sh" "$work/$version"
}
