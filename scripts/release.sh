#!/usr/bin/env bash
# make release: what people install, in bin/release: archives, .deb, .rpm, a container image for each platform, a Helm
# chart, checksums.
#
# By default, Linux binaries need this machine's glibc or a newer one, and what cannot be built here is left out with a
# note. Root gets the cross compiler for the other kind of processor from apt-get. Images need podman or docker.
#
#   PUBLISHABLE=1   builds what a tag publishes: Linux binaries run on glibc 2.28, and nothing may be left out.
#                   It needs micromamba on linux/amd64, and uploads nothing.
#   IMAGE_BASE=…    the image it is built on (default docker.io/library/debian:stable-slim)
#   VERSION=…       the version (default: what scripts/version.sh prints)
#   ONLY_DEB=1      builds nothing but the .deb
set -euo pipefail
cd "$(dirname "$0")/.."

# One semantic version names every artifact. For dpkg and rpm, nfpm writes 0.4.0-dev as 0.4.0~dev, which sorts before 0.4.0.
version=${VERSION:-$(scripts/version.sh)}
version=${version#v}
glibc=2.28 gcc=15.2.0 # RHEL 8 has that glibc.
out=$PWD/bin/release
rm -rf "${out:?}" && mkdir -p "$out"

fail() {
  echo "release.sh: $1" >&2
  exit 1
}

leave_out() { # WHAT WHY
  [[ -z ${PUBLISHABLE:-} ]] || fail "cannot build $1: $2"
  echo "left out $1: $2"
}

# find_compiler ARCH sets cc to the C compiler that builds for it, and installs it if it may.
find_compiler() {
  local cpu=x86_64 conda=linux-64
  [[ $1 == amd64 ]] || cpu=aarch64 conda=linux-aarch64
  if [[ -n ${PUBLISHABLE:-} ]]; then
    local prefix=$PWD/bin/toolchains/$1-gcc$gcc-glibc$glibc
    cc=$prefix/bin/$cpu-conda-linux-gnu-gcc
    [[ ! -e $prefix/complete ]] || return 0
    command -v micromamba >/dev/null || fail "PUBLISHABLE=1 needs micromamba, to fetch a compiler for glibc $glibc"
    rm -rf "${prefix:?}"
    micromamba create -q -y -p "$prefix" --override-channels -c conda-forge "gcc_impl_$conda=$gcc" "sysroot_$conda=$glibc"
    # conda-forge's specs would make the binary search this directory for its libraries.
    find "$prefix/lib/gcc" -name specs -delete
    touch "$prefix/complete"
  elif [[ $1 == "$(go env GOHOSTARCH)" ]]; then
    cc=$(go env CC)
  else
    cc=$cpu-linux-gnu-gcc
    if ! command -v "$cc" >/dev/null && [[ $(id -u) == 0 ]]; then
      apt-get install -qq -y --no-install-recommends "gcc-${cpu/_/-}-linux-gnu" "libc6-dev-$1-cross" >/dev/null || true
    fi
  fi
}

check_portable() { # BINARY
  local elf newest
  elf=$(readelf --dynamic --version-info "$1")
  newest=$(grep -oE 'GLIBC_[0-9.]+' <<<"$elf" | cut -d_ -f2 | sort -V | tail -n 1)
  printf '%s\n' "$newest" "$glibc" | sort -C -V || fail "$1 needs glibc $newest, which is newer than $glibc"
  if grep -E 'RPATH|RUNPATH' <<<"$elf"; then fail "$1 searches a directory of this machine for libraries"; fi
  # NVML's functions are undefined until the driver's library is loaded.
  if grep -E 'FLAGS.*NOW' <<<"$elf"; then fail "$1 binds its symbols at start, so it cannot run"; fi
}

build() { # OS ARCH
  local os=$1 arch=$2 cc='' dir=$out/gpupool-$version-$1-$2
  mkdir -p "$dir/completions"
  if [[ $os == linux ]]; then
    find_compiler "$arch"
    if ! command -v "$cc" >/dev/null; then
      leave_out "$os/$arch" "it takes the C compiler $cc (Debian, Ubuntu: gcc, or crossbuild-essential-$arch)"
      rm -r "${dir:?}" && return
    fi
  fi
  local target=("CGO_ENABLED=$([[ -n $cc ]] && echo 1 || echo 0)" "CC=$cc" "GOOS=$os" "GOARCH=$arch")
  env "${target[@]}" scripts/notices.sh ./cmd/gpupool >"$dir/THIRD_PARTY_NOTICES"
  env "${target[@]}" go build -trimpath -ldflags "-s -w -X main.version=$version" -o "$dir/gpupool" ./cmd/gpupool
  if [[ $os == linux && -n ${PUBLISHABLE:-} ]]; then check_portable "$dir/gpupool"; fi
  cp "$completions"/* "$dir/completions/"
  cp LICENSE README.md config.example.yaml "$dir/"
  if [[ $os == linux ]]; then package deb "$arch" "$dir"; fi
  if [[ -z ${ONLY_DEB:-} ]]; then
    tar -C "$out" --owner 0 --group 0 -czf "$dir.tar.gz" "$(basename "$dir")"
    if [[ $os == linux ]]; then
      package rpm "$arch" "$dir"
      image "$arch" "$dir"
    fi
  fi
  rm -r "${dir:?}"
}

package() { # KIND ARCH DIR
  ARCH=$2 VERSION=$version DIR=$3 go tool -modfile=tools/release.mod nfpm package -f deploy/package/nfpm.yaml -p "$1" -t "$out" >/dev/null
}

image() { # ARCH DIR
  local tool name=docker.io/library/gpupool:$version # in full, as nodes look for gpupool:VERSION
  tool=$(command -v podman || command -v docker) || { leave_out "the image for $1" "there is neither podman nor docker" && return; }
  # The image trusts Mozilla's certificate authorities, and none that were added on this machine.
  cat /usr/share/ca-certificates/mozilla/*.crt >"$2/ca-certificates.crt" || { leave_out "the image for $1" "it takes Debian's ca-certificates" && return; }
  "$tool" build -q --platform "linux/$1" --build-arg "BASE=${IMAGE_BASE:-docker.io/library/debian:stable-slim}" \
    -t "$name" -f deploy/package/Containerfile "$2" >/dev/null || { leave_out "the image for $1" "its base could not be had (IMAGE_BASE)" && return; }
  "$tool" save "$name" | gzip >"$out/gpupool-$version-image-$1.tar.gz"
}

temp=$(mktemp -d)
trap 'rm -rf "${temp:?}"' EXIT
host=$temp/gpupool completions=$temp/completions
mkdir "$completions"
# With the release's own compiler, both builds share their compiled packages.
cc=${CC:-}
if [[ -n ${PUBLISHABLE:-} ]]; then find_compiler amd64; fi
CC=$cc go build -ldflags "-s -w" -o "$host" ./cmd/gpupool
"$host" completion bash >"$completions/gpupool.bash"
"$host" completion zsh >"$completions/_gpupool"
"$host" completion fish >"$completions/gpupool.fish"

for platform in ${PLATFORMS:?set by make}; do build "${platform%/*}" "${platform#*/}"; done
[[ -z ${ONLY_DEB:-} ]] || exit 0
go run -modfile=tools/release.mod deploy/kubernetes/chart.go pack "$version" "$version" "$out"
(cd "$out" && sha256sum -- * >SHA256SUMS)
(cd "$out" && du -h -- *)
