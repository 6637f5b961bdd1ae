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
  rm -rf bin/cuda/nvidia bin/cuda/nvidia_*.dist-info bin/cuda/version # The rest is that of make test-cuda.
  if python3 -m pip install -q --disable-pip-version-check --no-deps --only-binary :all: --target bin/cuda "${WHEELS[@]}"; then
    echo "${WHEELS[*]}" >bin/cuda/version
  else
    echo "gpupool: they could not be fetched: tests that need them are skipped." >&2
  fi
fi

for pair in $BRANCHES; do
  branch=${pair%:*}
  [[ ! -d bin/nvidia/$branch ]] || continue
  echo "fetching NVIDIA's libraries $branch from Debian non-free: once, about 10 MB"
  mkdir -p bin/nvidia
  work=$(mktemp -d "$PWD/bin/nvidia/download.XXXXXX")
  { ./scripts/debian-download.sh "$work" "${pair#*:}" non-free "${PACKAGES[@]}" && unpack "$branch" "$work"; } ||
    echo "gpupool: NVIDIA's libraries $branch could not be fetched: tests that need them are skipped." >&2
  rm -rf "$work"
done
