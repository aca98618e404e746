# Debian 13 machines in QEMU, in the network of cloud.sh. Without KVM, programs run about ten times slower there. So everything that can
# be prepared is done outside of the machines.
# shellcheck shell=bash disable=SC2154 # common.sh and cloud.sh set the variables.

install_packages qemu-system-x86 e2fsprogs binutils

# In a chroot, systemctl warns that /proc is missing.
export SYSTEMD_LOG_LEVEL=err

# Files that all machines get in addition to their system.
mkdir "$work/shared"

# Units that take time, and make no difference to Wharf.
needless_units=(serial-getty@.service getty.target ldconfig.service systemd-{hwdb-update,journal-catalog-update,pstore,binfmt}.service
    systemd-{firstboot,random-seed,update-done}.service e2scrub_reap.service sshd-keygen.service sys-kernel-{debug,tracing,config}.mount
    sys-fs-fuse-connections.mount dev-hugepages.mount modprobe@.service)

# create_disk NAME NUMBER COMMAND: writes the disk of the machine SUBNET.NUMBER. The command can change the directory in its argument.
create_disk() {
    local root=$work/$1/root
    mkdir -p "$root" "$work/$1"/{upper,work}
    mount -t overlay overlay -o "lowerdir=$work/shared:$virtual_system/root,upperdir=$work/$1/upper,workdir=$work/$1/work" "$root"
    configure_image "$root"
    configure_machine "$root" "$1" "$2"
    chroot "$root" systemctl --quiet mask "${needless_units[@]}"
    # Each reload of systemd would run all of these programs.
    rm "$root"/usr/lib/systemd/system-generators/*
    tr -d - </proc/sys/kernel/random/uuid >"$root/etc/machine-id"
    # Debian has a hundred profiles for programs of desktops, and each would be compiled during the boot.
    find "$root/etc/apparmor.d" -maxdepth 1 -type f -delete
    # A busy computer must not make the boot fail.
    mkdir -p "$root/etc/systemd/system.conf.d"
    printf '[Manager]\nDefaultTimeoutStartSec=10min\n' >"$root/etc/systemd/system.conf.d/slow.conf"
    # In the emulator, a TLS handshake takes seconds. So heartbeats get more time.
    if [ ! -w /dev/kvm ]; then
        mkdir -p "$root/etc/systemd/system/wharf-.service.d"
        printf '[Service]\nEnvironment=WHARF_HEARTBEAT=10s\n' >"$root/etc/systemd/system/wharf-.service.d/slow.conf"
    fi
    "$3" "$root"
    mkfs.ext4 -q -O ^has_journal,^metadata_csum -d "$root" "$work/$1/disk" 12G >/dev/null
    umount "$root"
}

# boot_machine NAME NUMBER: starts a machine, and does not wait for it.
boot_machine() {
    # An emulated processor computes checksums faster without AVX. But without the instructions for AES, a program that is not optimised
    # encrypts so slowly that it misses the pings of its connections during a push.
    local processor=(-accel tcg -cpu 'qemu64,+ssse3,+sse4.1,+aes,+pclmulqdq') options
    [ ! -w /dev/kvm ] || processor=(-accel kvm -cpu host)
    # These options turn off work that only costs time here.
    options='mitigations=off init_on_alloc=0 norandmaps cryptomgr.notests no_timer_check tsc=reliable nowatchdog'
    "${on_router[@]}" ip tuntap add "tap$2" mode tap vnet_hdr
    "${on_router[@]}" ip link set "tap$2" master cloud up
    # The kernel has the driver for NVMe built in, so it needs no initramfs. With a session of its own, each machine gets a full share
    # of a busy computer (autogroup, see sched(7)).
    setsid "${on_router[@]}" qemu-system-x86_64 "${processor[@]}" -smp $(($(nproc) < 4 ? 1 : 2)) -m 2048 -nodefaults -no-user-config \
        -display none -serial stdio -drive "file=$work/$1/disk,format=raw,if=none,id=disk,cache=unsafe" \
        -device nvme,drive=disk,serial=disk -device virtio-rng-pci \
        -netdev "tap,id=net,ifname=tap$2,script=no,downscript=no" -device "virtio-net-pci,netdev=net,romfile=,mac=52:54:00:00:00:$2" \
        -kernel "$virtual_system"/root/boot/vmlinuz-* \
        -append "root=/dev/nvme0n1 rootwait rootfstype=ext4 rw console=ttyS0 quiet net.ifnames=0 $options" >"$work/$1.log" 2>&1 </dev/null &
}

# run_on MACHINE COMMAND...: runs the command on the machine as root. All commands share one login.
run_on() {
    ssh -n -o ControlMaster=auto -o "ControlPath=$work/$1.ssh" -o ControlPersist=120 -o ConnectTimeout=20 -o ServerAliveInterval=20 \
        "$1" "$(printf '%q ' "${@:2}")"
}

# has_booted MACHINE: succeeds when all its units have started. A machine that is about to reboot does not count.
has_booted() {
    run_on "$1" sh -c '[ ! -e /run/rebooting ] && systemctl is-system-running --wait | grep -Ex "running|degraded"' ||
        { tail "$work/$1.log" && false; }
}

# The delay lets the answer arrive.
start_reboot() { run_on "$1" sh -c 'touch /run/rebooting && systemd-run --quiet --on-active=1 --timer-property=AccuracySec=1 systemctl reboot'; }
