# deploy/rpm/build sets the macros. The scripts are those of the Debian package, with the arguments that dpkg would give them.
Name: wharf
Version: %{wharf_version}
Release: 1
Summary: Cluster orchestrator for containers
License: Apache-2.0
AutoReqProv: no
Requires: bash, ca-certificates, nftables, iproute, conntrack-tools, glibc >= %{glibc_version}, libgcc, libseccomp >= 2.5.0
# RHEL has busybox only in EPEL.
Recommends: busybox
Suggests: git-core, openssh-clients, restic, criu
Recommends: btrfs-progs

%description
Wharf runs containers on many machines. You declare services in a Compose
file. Controllers assign their containers to machines, and an agent on each
machine runs them.

This package contains all programs: the client wharf, the controller, the
agent and the registry. To start a cluster on this machine, run wharf-setup.

%files -f %{file_list}

%post
if [ "$1" = 1 ]; then set -- configure ''; else set -- configure previous; fi
%include %{debian_scripts}/postinst

%preun
# rpm cannot ask a question, so the removal never stops a container.
if [ "$1" = 0 ] && [ -d /run/systemd/system ] && systemctl is-active --quiet wharf-agent wharf-controller wharf-registry; then
    echo "Wharf's programs and containers keep running until this machine restarts." >&2
fi

%postun
if [ "$1" = 0 ]; then set -- remove; else set -- upgrade; fi
%include %{debian_scripts}/postrm
