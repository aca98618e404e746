# Makes the machine mc like Red Hat's systems, and checks the RPM and the archive there. tools/scripts/test-machines sources this file.
# The real dnf and rpm install the package. The programs that it depends on come from Debian, so the packages for them are empty.
# shellcheck shell=bash disable=SC2154 # That script sets the variables.

# write_empty_rpm NAME PROVIDES [SCRIPT]: adds a package to the repository.
write_empty_rpm() {
    printf 'Name: %s\nVersion: 1\nRelease: 1\nSummary: -\nLicense: -\nBuildArch: noarch\nProvides: %s\n%%description\n%%files\n%%post\n%s\n' \
        "$1" "$2" "${3:-}" >"$work/empty.spec"
    succeed rpmbuild -bb --dbpath "$work/rpm/database" --define "_topdir $work/rpm" --define "_rpmdir $work/public/rpm" \
        --define '_buildhost localhost' "$work/empty.spec"
}

imitate_red_hat() {
    write_empty_rpm system '/bin/sh, bash, ca-certificates, gzip, nftables, iproute, conntrack-tools, glibc = 2.36, libgcc, libseccomp = 2.5.2'
    write_empty_rpm tar tar 'mv /root/tar /usr/bin'
    succeed createrepo_c "$work/public/rpm"
    has_program_on mc nft || succeed run_on mc apt-get install -qq -y --no-install-recommends ca-certificates nftables conntrack busybox-static btrfs-progs restic git
    run_on mc sh -ec '
        rm /usr/bin/apt-get
        mv /usr/bin/tar /root
        mkdir -p /etc/rpm /etc/yum.repos.d /etc/dnf/vars
        echo "%_dbpath /var/lib/rpm" >/etc/rpm/macros
        echo 9 >/etc/dnf/vars/releasever
        printf "[system]\nname=system\nbaseurl=http://mirror.cloud.test:8000/rpm\ngpgcheck=0\n" >/etc/yum.repos.d/system.repo'
}

has_program_on() { run_on "$1" sh -c 'command -v "$1"' sh "$2" >/dev/null; }
find_agent() { run_on mc systemctl show --value --property MainPID wharf-agent; }

# This removes Wharf from mc, so it comes last.
test_red_hat() {
    local agent containers
    equals "the RPM has the files of the Debian package" "$(run_on mc rpm --query --list wharf | grep -vxE '/usr/share/(doc/)?wharf(/monitoring|/proto(/wharf(/v1)?)?)?' | sort)" \
        "$(dpkg-deb --fsys-tarfile "$work"/1.0.2/*.deb | tar -tf - | sed -n 's/zsh.vendor-completions/zsh\/site-functions/; /[^/]$/s/^\.//p' | sort)"
    cp "$work"/1.0.2/*.rpm "$work/mc/root/root/wharf.rpm"
    agent=$(find_agent) containers=$(run_on mc pgrep -x httpd)
    succeed run_on mc env WHARF_NO_RESTART=1 rpm --reinstall /root/wharf.rpm
    equals "the RPM leaves the restart to wharf upgrade" "$(find_agent)" "$agent"
    # Fedora 45 demands signatures. If rpm failed, dnf would do nothing, because this version is installed.
    cp "$root_dir/deploy/install.sh" "$work/mc/root/root"
    succeed run_on mc bash -c 'echo "%_pkgverify_level all" >/etc/rpm/macros.verify
        only_functions=yes . /root/install.sh && install_rpm /root/wharf.rpm && rm /etc/rpm/macros.verify'
    check "otherwise it restarts the programs, also where rpm demands signatures" test "$(find_agent)" -gt 0 -a "$(find_agent)" != "$agent"
    succeed run_on mc rpm --erase wharf
    expect "containers keep running"
    expect "Kept: /var/lib/wharf"
    equals "the removal of the RPM stops no container" "$(run_on mc pgrep -x httpd)" "$containers"

    # Fedora has this link.
    run_on mc sh -c 'rmdir /usr/local/sbin && ln -s bin /usr/local/sbin && mkdir -p /etc/firewalld/services'
    cp "$work/archive/install.sh" "$work/mc/root/root"
    succeed run_on mc bash /root/install.sh --from http://mirror.cloud.test:8000/archive
    check "a system without tar gets the archive, and keeps its link" run_on mc test -L /usr/local/sbin -a -x /usr/local/bin/wharf-setup
    check "firewalld gets the services of the archive" run_on mc test -s /etc/firewalld/services/wharf-node.xml
}
