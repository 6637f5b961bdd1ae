#!/usr/bin/env bash
# make release: what people install, in bin/release: archives, .deb, .rpm, a container image for each platform, a Helm
# chart, checksums.
#
# Linux binaries are linked with this machine's glibc, and run with that version or a newer one: build on the oldest system
# that you want to serve. Root gets the cross compiler for the other kind of processor from apt-get; without it that kind
# is left out. The image is made where podman or docker is:
#
#   IMAGE_BASE=…    the image it is built on (default docker.io/library/debian:stable-slim)
#   VERSION=…       the version (default: what scripts/version.sh prints)
#   ONLY_DEB=1      builds nothing but the .deb
set -euo pipefail
cd "$(dirname "$0")/.."

# One semantic version names every artifact. For dpkg and rpm, nfpm writes 0.4.0-dev as 0.4.0~dev, which sorts before 0.4.0.
version=${VERSION:-$(scripts/version.sh)}
version=${version#v}
out=$PWD/bin/release
rm -rf "$out" && mkdir -p "$out"

# compiler ARCH: the C compiler that builds for it.
compiler() {
  if [[ $1 == "$(go env GOHOSTARCH)" ]]; then go env CC; else
    case $1 in amd64) echo x86_64-linux-gnu-gcc ;; arm64) echo aarch64-linux-gnu-gcc ;; esac
  fi
}

build() { # OS ARCH
  local os=$1 arch=$2 cc= dir=$out/gpupool-$version-$1-$2
  mkdir -p "$dir/completions"
  if [[ $os == linux ]]; then
    cc=$(compiler "$arch")
    if ! command -v "$cc" >/dev/null && ! { [[ $(id -u) == 0 ]] && apt-get install -qq -y --no-install-recommends "gcc-${cc%-gcc}" "libc6-dev-$arch-cross" >/dev/null; }; then
      echo "left out $os/$arch: it takes $cc (Debian, Ubuntu: sudo apt-get install gcc-${cc%-gcc} libc6-dev-$arch-cross)"
      rm -r "$dir" && return
    fi
  fi
  local target=("CGO_ENABLED=$([[ -n $cc ]] && echo 1 || echo 0)" "CC=$cc" "GOOS=$os" "GOARCH=$arch")
  env "${target[@]}" scripts/notices.sh ./cmd/gpupool >"$dir/THIRD_PARTY_NOTICES"
  env "${target[@]}" go build -trimpath -ldflags "-s -w -X main.version=$version" -o "$dir/gpupool" ./cmd/gpupool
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
  rm -r "$dir"
}

package() { # KIND ARCH DIR
  ARCH=$2 VERSION=$version DIR=$3 go tool -modfile=tools/release.mod nfpm package -f deploy/package/nfpm.yaml -p "$1" -t "$out" >/dev/null
}

image() { # ARCH DIR
  local tool name=docker.io/library/gpupool:$version # in full, as nodes look for gpupool:VERSION
  tool=$(command -v podman || command -v docker) || { echo "no image for $1: there is neither podman nor docker" && return; }
  # The image trusts Mozilla's certificate authorities, and none that were added on this machine.
  cat /usr/share/ca-certificates/mozilla/*.crt >"$2/ca-certificates.crt" || { echo "no image for $1: it takes Debian's ca-certificates" && return; }
  "$tool" build -q --platform "linux/$1" --build-arg "BASE=${IMAGE_BASE:-docker.io/library/debian:stable-slim}" \
    -t "$name" -f deploy/package/Containerfile "$2" >/dev/null || { echo "no image for $1: its base could not be had (IMAGE_BASE)" && return; }
  "$tool" save "$name" | gzip >"$out/gpupool-$version-image-$1.tar.gz"
}

completions=$(mktemp -d)
trap 'rm -rf "$completions"' EXIT
go build -ldflags "-s -w" -o "$completions/../gpupool-host.$$" ./cmd/gpupool
host=$(dirname "$completions")/gpupool-host.$$
"$host" completion bash >"$completions/gpupool.bash"
"$host" completion zsh >"$completions/_gpupool"
"$host" completion fish >"$completions/gpupool.fish"
rm "$host"

for platform in ${PLATFORMS:?set by make}; do build "${platform%/*}" "${platform#*/}"; done
[[ -z ${ONLY_DEB:-} ]] || exit 0
go run -modfile=tools/release.mod deploy/kubernetes/chart.go pack "$version" "$version" "$out"
(cd "$out" && sha256sum -- * >SHA256SUMS)
ls -l "$out" | awk 'NR > 1 {printf "%8.1f MB  %s\n", $5 / 1e6, $NF}'
