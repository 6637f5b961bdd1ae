# shellcheck shell=bash
# Functions with which fresh.sh and readme.sh make a bare Debian that has Go, git and make, and enter it. They need root.
#
#   FRESH_BASE=DIR    keeps the bare Debian there, for the next time

# make_debian sets $root to a new system, which is deleted at exit. It has this repository in /srv/gpupool.git, the user
# "stranger", and in /srv/env the variables with which this host reaches packages and modules.
make_debian() {
  command -v debootstrap >/dev/null || apt-get install -qq -y --no-install-recommends debootstrap >/dev/null
  dir=$(mktemp -d /var/tmp/gpupool-fresh.XXXXXX)
  trap 'rm -rf --one-file-system "${dir:?}"' EXIT
  root=$dir/root
  base=${FRESH_BASE:-$dir/base}
  if [[ ! -e $base/etc/os-release ]]; then
    echo "== a bare Debian"
    debootstrap --variant=minbase --include=ca-certificates,git,make "$(debian)" "$base" >"$dir/log" || { tail "$dir/log" && exit 1; }
  fi
  cp -a "$base" "$root"

  # This host's way to packages and modules.
  if [[ -e /etc/apt/sources.list.d/debian.sources ]]; then cp /etc/apt/sources.list.d/debian.sources "$root/etc/apt/sources.list.d/" && rm -f "${root:?}/etc/apt/sources.list"; fi
  apt-config dump | grep -E '^Acquire::(http|https|Check)' >"$root/etc/apt/apt.conf.d/90host" || true
  cat "${SSL_CERT_FILE:-/etc/ssl/certs/ca-certificates.crt}" >"$root/etc/ssl/certs/ca-certificates.crt"
  cp /etc/resolv.conf /etc/hosts "$root/etc/"
  mkdir -p "$root"/{usr/local/go,srv/modules}
  env | grep -E '^(GOSUMDB|GONOSUMDB|GOPRIVATE|GONOPROXY|https?_proxy|HTTPS?_PROXY|no_proxy|NO_PROXY)=' >"$root/srv/env" || true
  echo "GOPROXY=file:///srv/modules,$(go env GOPROXY)" >>"$root/srv/env"
  git clone -q --bare . "$root/srv/gpupool.git"
  chroot "$root" useradd --create-home --shell /bin/bash stranger

  export root goroot modules
  goroot=$(go env GOROOT) modules=$(go env GOMODCACHE)/cache/download
  mkdir -p "$modules"
}

debian() { (. /etc/os-release 2>/dev/null && [[ $ID == debian && -n ${VERSION_CODENAME:-} ]] && echo "$VERSION_CODENAME") || echo stable; }

# in_namespaces runs a command so that its mounts and processes end with it.
in_namespaces() { unshare --mount --pid --fork --kill-child --ipc --uts --cgroup --propagation private "$@"; }

# mount_debian mounts what Docker mounts, with a /dev/shm of the given size, and changes to $root. Call it in_namespaces.
mount_debian() {
  mount --bind "$root" "$root" && cd "$root"
  mount --bind -o ro "$goroot" usr/local/go
  mount --bind -o ro "$modules" srv/modules
  mount -t proc proc proc
  mount -t sysfs -o ro sysfs sys
  mount -t tmpfs -o mode=755,size=64k tmpfs dev
  mkdir dev/{pts,shm}
  mount -t devpts -o newinstance,ptmxmode=0666,mode=0620,gid=5 devpts dev/pts
  mount -t tmpfs -o "size=$1,mode=1777" shm dev/shm
  local node
  for node in "null 1 3" "zero 1 5" "full 1 7" "random 1 8" "urandom 1 9" "tty 5 0"; do mknod -m 666 dev/${node% * *} c ${node#* }; done
  ln -s pts/ptmx dev/ptmx && ln -s /proc/self/fd dev/fd && ln -s /proc/self/fd/0 dev/stdin && ln -s /proc/self/fd/1 dev/stdout && ln -s /proc/self/fd/2 dev/stderr
}

# enter_debian makes the current directory the root, after which the host's files are out of reach.
enter_debian() {
  hostname fresh
  mkdir old && pivot_root . old && cd / && umount -l old && rmdir old
}
