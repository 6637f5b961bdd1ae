#!/usr/bin/env bash
# Follows a commit's README on a bare Debian, up to a model's answer: readme.sh [COMMIT], by default HEAD.
# cuda.sh runs it, after building the stand-in for CUDA. testdata/readme/README.md says what is replaced.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/bare-debian.sh

skip() { echo "--- SKIP: the README's commands: $1" && exit 0; }

prepare() {
  [[ $(id -u) == 0 ]] || skip "making a bare Debian needs root"
  command -v apt-get >/dev/null || skip "making a bare Debian needs Debian or Ubuntu"
  in_namespaces true 2>/dev/null || skip "this machine allows no namespaces"
  ! (: <>/dev/tcp/127.0.0.1/8470) 2>/dev/null || skip "its server needs port 8470, which is in use"
  make_debian
  git -C "$root/srv/gpupool.git" update-ref --no-deref HEAD "$(git rev-parse "$1")"
  env | grep -E '^(HF_ENDPOINT|HF_HUB_\w+_TIMEOUT|PIP_(INDEX_URL|DEFAULT_TIMEOUT))=' >>"$root/srv/env" || true

  mkdir -p "$root/opt/driver"
  cp -a testdata/readme "$root/opt/readme"
  cp -a bin/cuda/libs "$root/opt/driver/cuda"
  testdata/nvml/build.sh "$root/opt/driver/nvml"
  gocache=$(go env GOCACHE) in_namespaces "$0" enter
}

enter() {
  mount_debian 4g
  # This host's build cache only saves time. The overlay keeps the stranger's builds out of it.
  local cache=home/stranger/.cache owner
  owner=$(chroot . id -u stranger)
  mkdir -p $cache/go-build ../{upper,work}
  mount -t overlay -o "lowerdir=$gocache,upperdir=$root/../upper,workdir=$root/../work" overlay $cache/go-build 2>/dev/null || true
  find $cache -maxdepth 2 -type d -exec chown "$owner" {} +
  enter_debian
  exec env -i PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin /opt/readme/machine.sh
}

if [[ ${1:-} == enter ]]; then enter; else prepare "${1:-HEAD}"; fi
