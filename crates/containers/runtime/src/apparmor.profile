# AppArmor profile of containers. It restricts what Docker's default profile restricts. It includes no files, because they
# differ between distributions.

# With a later ABI, each new kind of rule would deny what containers may do today.
abi <abi/3.0>,

profile wharf-default flags=(attach_disconnected,mediate_deleted) {
  # Programs inherit this profile, so the machine's profiles for their paths do not attach to them.
  file,

  # Capabilities, namespaces and the system call filter limit these.
  capability,
  network,
  unix,
  umount,

  # The system call filter denies these families too, but it cannot read the arguments of x86's `socketcall`.
  deny network alg,
  deny network vsock,

  # The sender's profile decides who may signal or inspect a container. The runtime can have a profile of its own.
  signal (receive),
  ptrace (readby,tracedby),
  # With no_new_privs, crun stacks its own profile on this one, and a peer must match with both names.
  signal (send) peer={wharf-default,crun},
  ptrace (read,trace) peer={wharf-default,crun},
  # With kernel.apparmor_restrict_unprivileged_unconfined, which Ubuntu sets, the kernel adds `unconfined` to the stack. These
  # rules name the whole stack, in the kernel's alphabetical order, because `unconfined` alone would admit the machine's processes.
  signal (send) peer="{,crun//&}unconfined//&wharf-default",
  ptrace (read,trace) peer="{,crun//&}unconfined//&wharf-default",
  signal (send) set=(exists),

  # The kernel logs these attempts, because programs that need FUSE or NFS only report "Permission denied".
  audit deny mount,

  # In /proc, only the directories of processes and the limits of shared memory are writable.
  deny /proc/{[^0-9s],s[^y],sys[^/]}** w,
  deny /proc/sys/[^k]** w,
  deny /proc/sys/kernel/{[^s],s[^h],sh[^m]}** w,
  deny /proc/{kcore,sysrq-trigger} r,

  # In /sys, only the cgroups are writable.
  deny /sys/{[^f],f[^s],fs/[^c],fs/c[^g]}** wl,
  deny /sys/{firmware,kernel/security,devices/virtual/powercap}/** r,
}
