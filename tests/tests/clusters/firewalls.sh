#!/bin/sh
# Prepares a new mount namespace in which ufw and firewalld have settings of their own, and runs its message bus.
# $1 is a directory for these settings, and $2 has the unpacked packages, unless the machine has installed them.
set -eu
own=$1 packages=$2
mount -t tmpfs tmpfs "$own"
for directory in usr etc; do
    layers=/$directory
    [ ! -d "$packages" ] || layers=$packages/$directory:$layers
    mkdir "$own/$directory" "$own/$directory.work"
    mount -t overlay overlay -o "lowerdir=$layers,upperdir=$own/$directory,workdir=$own/$directory.work" "/$directory"
done
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /var/log
cp /usr/share/ufw/ufw.conf /usr/share/ufw/iptables/*.rules /etc/ufw
# Modules and some sysctls belong to the whole machine.
sed -i 's/^IPT_SYSCTL=.*/IPT_SYSCTL=/; s/^IPT_MODULES=.*/IPT_MODULES=/' /etc/default/ufw
sed -i 's/^CleanupModulesOnExit=.*/CleanupModulesOnExit=no/; s/^IPv6_rpfilter=.*/IPv6_rpfilter=no/' /etc/firewalld/firewalld.conf
mkdir /run/dbus
cat >/run/dbus/bus.conf <<END
<busconfig>
  <listen>unix:path=/run/dbus/system_bus_socket</listen>
  <policy context="default"><allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/></policy>
</busconfig>
END
exec dbus-daemon --nofork --print-address --config-file=/run/dbus/bus.conf
