#!/usr/bin/env bash
# Installs what the Kubernetes tests run: controlplane.sh [source] [kueue] [upstream] [karpenter]. Quiet when nothing is missing.
#
# From conda-forge come the oldest and the newest Kubernetes, kubectl and Helm. From Debian come containerd, runc, the CNI
# plugins and BusyBox, which are unpacked and not installed. From Go modules it builds etcd (conda-forge's is too old), kwok,
# which simulates nodes, and the controllers of JobSet, Kubeflow's Trainer and KubeRay (tools/operators).
#
# "source" also builds the Kubernetes of tools/kubernetes.mod, and "kueue" builds Kueue for gpupool lab bench kubernetes.
# "upstream" builds tools/upstream: Kubeflow's training and MPI operators, LeaderWorkerSet, and NVIDIA's device plugin and GFD.
# "karpenter" builds Karpenter with its kwok provider.
# Everything is kept outside the checkout, where internal/site/kubernetes/controlplane finds it.
set -euo pipefail
cd "$(dirname "$0")/.."

versions='1.32.3 1.34.3' # as in internal/site/kubernetes/controlplane/versions.go
cache=${XDG_CACHE_HOME:-$HOME/.cache}/gpupool
fetched=$cache/kubernetes built=$cache/controlplane

fail() {
  echo "gpupool: $*" >&2
  exit 1
}

from_conda() {
  local out=$fetched/$1
  shift
  [[ $(cat "$out/version" 2>/dev/null) != "$*" ]] || return 0
  command -v micromamba >/dev/null || fail "the Kubernetes tests get $* from conda-forge: install micromamba and try again"
  echo "fetching $* from conda-forge: once"
  rm -rf "$out"
  micromamba create -q -y -p "$out" --override-channels -c conda-forge "$@"
  echo "$*" >"$out/version"
}

from_debian() {
  local out=$fetched/debian deb
  [[ $(cat "$out/version" 2>/dev/null) != "$*" ]] || return 0
  command -v apt-get >/dev/null || return 0 # the tests that need real nodes say why they are skipped
  echo "unpacking $*: once, 36 MB"
  rm -rf "$out"
  mkdir -p "$out/debs"
  (
    cd "$out/debs"
    download() { apt-get download -qq -o APT::Sandbox::User="$(id -un)" "$@"; }
    download "$@" 2>/dev/null || { apt-get update -qq && download "$@"; }
    for deb in *.deb; do dpkg -x "$deb" ..; done
  )
  rm -r "$out/debs"
  [[ -e $out/bin ]] || ln -s usr/bin "$out/bin" # newer releases have BusyBox there
  echo "$*" >"$out/version"
}

# upgrade_containerd replaces a containerd that loses output with Debian 13's, which also runs on Debian 12. Before 1.6.22,
# task.Delete (task.go) closes the pipes of a container that has exited without draining them.
upgrade_containerd() {
  local out=$fetched/debian version
  [[ -x $out/usr/bin/containerd ]] || return 0
  read -r _ _ version _ < <("$out/usr/bin/containerd" --version)
  dpkg --compare-versions "${version#v}" lt 1.6.22~ || return 0
  echo "unpacking Debian 13's containerd in place of $version: once, 33 MB"
  mkdir -p "$out/debs"
  ./scripts/debian-download.sh "$out/debs" trixie main containerd
  dpkg -x "$out"/debs/containerd_*.deb "$out"
  rm -r "${out:?}/debs"
}

# build NAME PACKAGE [LDFLAGS] builds a program of tools/kubernetes.mod, unless it exists.
build() {
  [[ ! -x $built/$1 ]] || return 0
  echo "building $1: once, minutes"
  go build -modfile=tools/kubernetes.mod -trimpath -ldflags "-s -w ${3:-}" -o "$built/$1" "$2"
}

module() { go list -m -f '{{.Dir}}' "$1"; }

# webhooks NAME FILE DIR copies an operator's webhook configurations, which all operators call the same.
webhooks() {
  mkdir -p "$3/webhooks"
  sed -E "s/name: (mutating|validating)-webhook-configuration/name: $1/" "$2" >"$3/webhooks/$1.yaml"
}

build_operators() (
  echo "building the controllers of JobSet, Trainer and KubeRay: once, minutes"
  cd tools/operators
  go build -trimpath -ldflags '-s -w' -o "$built/operators" .
  install -m 644 -t "$built/crds" \
    "$(module sigs.k8s.io/jobset)"/config/components/crd/bases/*.yaml \
    "$(module github.com/kubeflow/trainer/v2)"/manifests/base/crds/trainer.kubeflow.org_{trainjobs,trainingruntimes,clustertrainingruntimes}.yaml \
    "$(module github.com/ray-project/kuberay/ray-operator)"/config/crd/bases/ray.io_rayclusters.yaml
  webhooks jobset "$(module sigs.k8s.io/jobset)/config/components/webhook/manifests.yaml" "$built/crds"
)

build_upstream() (
  cd tools/upstream
  sum=$(cat ./* ../operators/go.mod | cksum) # which pins the CRD of RayJobs
  [[ $(cat "$built/upstream.built" 2>/dev/null) != "$sum" ]] || return 0
  echo "building Kubeflow's operators, LeaderWorkerSet and NVIDIA's device plugin: once, ten minutes of a core"
  go build -trimpath -ldflags '-s -w' -o "$built/" . tool
  mkdir -p "$built/upstream-crds"
  install -m 644 -t "$built/upstream-crds" \
    "$(module github.com/kubeflow/training-operator)"/manifests/base/crds/kubeflow.org_{pytorch,tf}jobs.yaml \
    "$(module github.com/kubeflow/mpi-operator)"/manifests/base/kubeflow.org_mpijobs.yaml \
    "$(module sigs.k8s.io/lws)"/config/crd/bases/leaderworkerset.*.yaml \
    "$(cd ../operators && module github.com/ray-project/kuberay/ray-operator)"/config/crd/bases/ray.io_rayjobs.yaml
  webhooks lws "$(module sigs.k8s.io/lws)/config/webhook/manifests.yaml" "$built/upstream-crds"
  echo "$sum" >"$built/upstream.built"
)

build_basics() {
  local modules operators
  modules=$(cksum <tools/kubernetes.mod)
  operators=$(cat tools/operators/* | cksum)
  [[ $(cat "$built/built" 2>/dev/null) != "$modules $operators" ]] || return 0
  [[ $(cat "$built/begun" 2>/dev/null) == "$modules" ]] || rm -rf "$built" # otherwise an interrupted build resumes
  mkdir -p "$built/crds"
  echo "$modules" >"$built/begun"
  build etcd go.etcd.io/etcd/server/v3
  build kwok sigs.k8s.io/kwok/cmd/kwok
  build_operators
  echo "$modules $operators" >"$built/built"
}

# fetch_gateway_api copies the HTTPRoute CRD from the Gateway API release that KubeRay requires.
fetch_gateway_api() (
  [[ ! -f $built/httproutes.yaml ]] || return 0
  cd tools/operators
  go mod download sigs.k8s.io/gateway-api
  install -m 644 "$(module sigs.k8s.io/gateway-api)/config/crd/standard/gateway.networking.k8s.io_httproutes.yaml" "$built/httproutes.yaml"
)

build_source() {
  local version major minor name v=k8s.io/component-base/version
  version=$(go list -modfile=tools/kubernetes.mod -m -f '{{.Version}}' k8s.io/kubernetes)
  IFS=. read -r major minor _ <<<"${version#v}"
  for name in kube-{apiserver,scheduler,controller-manager}; do
    build "$name" "k8s.io/kubernetes/cmd/$name" "-X $v.gitVersion=$version -X $v.gitMajor=$major -X $v.gitMinor=$minor"
  done
}

build_kueue() {
  [[ ! -x $built/kueue ]] || return 0
  echo "building Kueue: once, ten minutes of a core"
  go mod download -modfile=tools/kueue.mod sigs.k8s.io/kueue
  cat "$(go list -modfile=tools/kueue.mod -m -f '{{.Dir}}' sigs.k8s.io/kueue)"/config/components/crd/bases/*.yaml >"$built/kueue.yaml"
  go build -modfile=tools/kueue.mod -trimpath -ldflags '-s -w' -o "$built/kueue" sigs.k8s.io/kueue/cmd/kueue
}

build_karpenter() {
  local source sum
  sum=$(cksum <tools/karpenter.mod)
  [[ $(cat "$built/karpenter.built" 2>/dev/null) != "$sum" ]] || return 0
  echo "building Karpenter: once, five minutes of a core"
  go build -modfile=tools/karpenter.mod -trimpath -ldflags '-s -w' -o "$built/karpenter" sigs.k8s.io/karpenter/kwok
  source=$(go list -modfile=tools/karpenter.mod -m -f '{{.Dir}}' sigs.k8s.io/karpenter)
  cat "$source"/{pkg,kwok}/apis/crds/*.yaml >"$built/karpenter.yaml"
  echo "$sum" >"$built/karpenter.built"
}

for word in "$@"; do
  [[ $word =~ ^(source|kueue|upstream|karpenter)$ ]] || fail "expected source, kueue, upstream or karpenter, got \"$word\""
done
mkdir -p "$fetched"
if command -v flock >/dev/null; then # other checkouts share the cache
  exec 9>"$cache/kubernetes.lock"
  flock 9
fi
for version in $versions; do from_conda "$version" "kubernetes-server=$version"; done
from_conda tools kubernetes-client=1.33 kubernetes-helm=4.2.0
from_debian containerd runc containernetworking-plugins busybox-static
upgrade_containerd
build_basics
fetch_gateway_api
for word in "$@"; do "build_$word"; done
