#!/usr/bin/env bash
# make fresh: is this true for a stranger? Makes a bare Debian that has Go, git and make, enters it with the rights that
# Docker gives a container, and runs both commands of the README on a clone of the last commit: as a user without sudo,
# who can install nothing, then as root, who installs what the tests start. Takes root, half an hour, and 6 GiB.
#
#   FRESH_BASE=DIR    keeps the bare Debian there, for the next time
#
# As in Docker: capabilities, what is hidden of /proc and /sys, and the system calls of its seccomp profile that matter
# here (x86-64). Not as there: the network is this host's, so that its way to the packages is.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/bare-debian.sh

capabilities=-all,+chown,+dac_override,+fsetid,+fowner,+mknod,+net_raw,+setgid,+setuid,+setfcap,+setpcap,+net_bind_service,+sys_chroot,+kill,+audit_write

# Outside: makes the root, and starts this script again in namespaces of its own.
make_root() {
  [[ $(id -u) == 0 ]] || { echo "gpupool: make fresh needs root" >&2 && exit 1; }
  make_debian
  in_namespaces "$0" enter
}

# In the namespaces: mounts what Docker mounts, hides what it hides, and gives up the rights that it does not give.
enter() {
  mount_debian 64m
  local file
  for file in kcore keys timer_list; do [[ ! -e proc/$file ]] || mount --bind dev/null proc/$file; done
  for file in bus fs irq sys sysrq-trigger; do [[ ! -e proc/$file ]] || { mount --bind proc/$file proc/$file && mount -o remount,bind,ro proc/$file; }; done
  for file in proc/acpi proc/scsi sys/firmware; do [[ ! -d $file ]] || mount -t tmpfs -o ro tmpfs $file; done
  enter_debian
  # The system calls that Docker refuses who has no CAP_SYS_ADMIN: mount, umount2, pivot_root, unshare, setns, bpf,
  # keyctl and its like, and clone with a new namespace; clone3 hides its flags, so it is said not to exist.
  exec perl -e '
    if (`uname -m` =~ /x86_64/) {
      my @refused = (165, 166, 155, 272, 308, 321, 248, 249, 250);
      my @code = ([0x20, 0, 0, 0], map({ [0x15, @refused - $_ + 4, 0, $refused[$_]] } 0 .. $#refused),
        [0x15, 5, 0, 435], [0x15, 0, 2, 56], [0x20, 0, 0, 16], [0x45, 1, 0, 0x7e020000],
        [0x06, 0, 0, 0x7fff0000], [0x06, 0, 0, 0x00050001], [0x06, 0, 0, 0x00050026]);
      my $code = join "", map { pack "SCCL", @$_ } @code;
      syscall(157, 22, 2, pack("Sx6P", scalar @code, $code)) == 0 or die "seccomp: $!";
    }
    exec @ARGV or die' setpriv --bounding-set "$capabilities" --inh-caps -all env -i PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin bash -c "$(declare -f inside command_of_readme); inside"
}

# Inside: a stranger's first hour.
inside() {
  local failed=0 who
  git config --system safe.directory '*'
  for who in stranger root; do
    for what in demo test; do command_of_readme "$who" "$what" || failed=1; done
  done
  exit "$failed"
}

command_of_readme() {
  local home began=$SECONDS code=0 as=()
  home=$(getent passwd "$1" | cut -d: -f6)
  [[ $1 == root ]] || as=(setpriv --reuid "$1" --regid "$1" --clear-groups)
  echo "== $1: make $2"
  "${as[@]}" env $(cat /srv/env) HOME="$home" PATH="$PATH:/usr/local/go/bin" bash -c '
    cd && { [[ -d gpupool ]] || git clone -q /srv/gpupool.git gpupool; } && cd gpupool && time make "$0"' "$2" </dev/null >"/tmp/$1-$2" 2>&1 || code=$?
  tail -n "$([[ $code == 0 ]] && echo 16 || echo 200)" "/tmp/$1-$2"
  echo "== $1: make $2: exit code $code after $((SECONDS - began)) s"
  return "$code"
}

if [[ ${1:-} == enter ]]; then enter; else make_root; fi
