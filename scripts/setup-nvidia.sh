#!/usr/bin/env bash
# Unpacks NVIDIA's real user-space libraries and MPS programs from Debian's non-free archive, for the
# long tests. No driver is installed, no root is needed, and the system's apt state is not touched.
#
#   bin/nvidia/535/lib/{libnvidia-ml.so.1,libcuda.so.1}      Debian 12
#   bin/nvidia/535/bin/nvidia-cuda-mps-{control,server}
#   bin/nvidia/550/...                                       Debian 13
#   bin/cuda/nvidia/{cuda_nvcc,cuda_runtime}                 ptxas and cuda.h, from PyPI
#
# The driver branch is pinned by the Debian release; its patch level is whatever the archive has.
# Quiet when nothing is missing. Where the files cannot be had, the tests that need them are skipped.
set -euo pipefail
cd "$(dirname "$0")/.."

BRANCHES='535:bookworm 550:trixie'
PACKAGES=(libnvidia-ml1 libcuda1 nvidia-cuda-mps)
WHEELS=(nvidia-cuda-nvcc-cu12==12.9.86 nvidia-cuda-runtime-cu12==12.9.79)
KEYRING=/usr/share/keyrings/debian-archive-keyring.gpg

# archive prints the Debian mirror that this machine is configured with.
archive() {
  # shellcheck disable=SC2016 # apt expands these
  apt-get indextargets --no-release-info --format '$(REPO_URI) $(RELEASE)' |
    awk '$2 ~ /^(bookworm|trixie|stable|oldstable)$/ && !found {print $1; found = 1}'
}

# download SUITE DIR fetches the packages into DIR, with package lists of its own.
download() {
  local suite=$1 dir=$2
  mkdir -p "$dir/lists/partial" "$dir/none"
  echo "deb [signed-by=$KEYRING] $mirror $suite non-free" >"$dir/sources.list"
  local apt=(apt-get -qq -o "Dir::Etc::SourceList=$dir/sources.list" -o "Dir::Etc::SourceParts=$dir/none"
    -o "Dir::State::Lists=$dir/lists" -o "Dir::State::status=/dev/null" -o "Dir::Cache=$dir/cache"
    -o Acquire::Languages=none -o Acquire::Retries=3 -o "APT::Sandbox::User=$(id -un)")
  # The hooks of the system's configuration act on the system's own lists and cache.
  printf '#clear APT::Update::%s;\n' Pre-Invoke Post-Invoke Post-Invoke-Success >"$dir/apt.conf"
  "${apt[@]}" -c "$dir/apt.conf" update && (cd "$dir" && "${apt[@]}" download "${PACKAGES[@]}")
}

# unpack BRANCH DIR copies the files that tests use out of the packages in DIR.
unpack() {
  local branch=$1 dir=$2 deb name
  for deb in "$dir"/*.deb; do
    dpkg-deb -x "$deb" "$dir/files" || return
  done
  mkdir -p "$dir/out/lib" "$dir/out/bin"
  for name in libnvidia-ml libcuda; do
    mv "$(find "$dir/files" -type f -name "$name.so.$branch.*")" "$dir/out/lib/$name.so.1" || return
  done
  for name in nvidia-cuda-mps-control nvidia-cuda-mps-server; do
    mv "$(find "$dir/files" -type f -name "$name")" "$dir/out/bin/" || return
  done
  mv "$dir/out" "bin/nvidia/$branch"
}

if [[ $(cat bin/cuda/version 2>/dev/null) != "${WHEELS[*]}" ]]; then
  echo "fetching NVIDIA's ptxas and cuda.h from PyPI: once, 45 MB"
  rm -rf bin/cuda
  if python3 -m pip install -q --disable-pip-version-check --no-deps --only-binary :all: --target bin/cuda "${WHEELS[@]}"; then
    echo "${WHEELS[*]}" >bin/cuda/version
  else
    echo "gpupool: they could not be fetched: tests that need them are skipped." >&2
  fi
fi

for pair in $BRANCHES; do
  branch=${pair%:*}
  [[ ! -d bin/nvidia/$branch ]] || continue
  if ! command -v apt-get >/dev/null || [[ ! -f $KEYRING ]] || ! mirror=$(archive) || [[ -z $mirror ]]; then
    echo "Tests with NVIDIA's real libraries are skipped: they come from Debian, and this is not Debian."
    exit 0
  fi
  echo "fetching NVIDIA's libraries $branch from Debian non-free: once, about 10 MB"
  mkdir -p bin/nvidia
  work=$(mktemp -d "$PWD/bin/nvidia/download.XXXXXX")
  { download "${pair#*:}" "$work" && unpack "$branch" "$work"; } ||
    echo "gpupool: NVIDIA's libraries $branch could not be fetched: tests that need them are skipped." >&2
  rm -rf "$work"
done
