#!/usr/bin/env bash
# Builds a real Kubernetes control plane for tests, from Go modules alone: etcd, kube-apiserver, kube-scheduler,
# kube-controller-manager; kwok, which simulates nodes; and the controllers of JobSet, Kubeflow's Trainer and KubeRay
# (tools/operators). Quiet when all is there already. With the word kueue it builds that, too, for gpupool lab bench kubernetes.
#
# That takes twenty minutes of a core, so it is kept outside the checkout, and made anew only when what it is made of has
# changed. Tests find it there (internal/site/kubernetes/controlplane).
set -euo pipefail
cd "$(dirname "$0")/.."

dir=${XDG_CACHE_HOME:-$HOME/.cache}/gpupool/controlplane
sum=$(cksum <tools/kubernetes.mod)
others=$(cat tools/operators/* | cksum)
kueue() {
  [[ ! -x $dir/kueue ]] || return 0
  echo "building Kueue: once, ten minutes of a core"
  go mod download -modfile=tools/kueue.mod sigs.k8s.io/kueue
  cat "$(go list -modfile=tools/kueue.mod -m -f '{{.Dir}}' sigs.k8s.io/kueue)"/config/components/crd/bases/*.yaml >"$dir/kueue.yaml"
  go build -modfile=tools/kueue.mod -trimpath -ldflags '-s -w' -o "$dir/kueue" sigs.k8s.io/kueue/cmd/kueue
}
if [[ $(cat "$dir/built" 2>/dev/null) == "$sum $others" ]]; then
  [[ ${1:-} != kueue ]] || kueue
  exit 0
fi
[[ $(cat "$dir/begun" 2>/dev/null) == "$sum" ]] || rm -rf "$dir" # else it goes on where it was interrupted
mkdir -p "$dir/crds"
echo "$sum" >"$dir/begun"

version=$(go list -modfile=tools/kubernetes.mod -m -f '{{.Version}}' k8s.io/kubernetes)
echo "building Kubernetes $version for the tests: once, twenty minutes of a core"
IFS=. read -r major minor _ <<<"${version#v}"
v=k8s.io/component-base/version
for program in etcd=go.etcd.io/etcd/server/v3 kube-{apiserver,scheduler,controller-manager} kwok=sigs.k8s.io/kwok/cmd/kwok; do
  name=${program%%=*}
  [[ ! -x $dir/$name ]] || continue
  go build -modfile=tools/kubernetes.mod -trimpath -o "$dir/$name" \
    -ldflags "-s -w -X $v.gitVersion=$version -X $v.gitMajor=$major -X $v.gitMinor=$minor" "$(sed 's/^[^=]*=//; s,^kube-,k8s.io/kubernetes/cmd/&,' <<<"$program")"
done

cd tools/operators
go build -trimpath -ldflags '-s -w' -o "$dir/operators" .
of() { go list -m -f '{{.Dir}}' "$1"; }
install -m 644 -t "$dir/crds" \
  "$(of sigs.k8s.io/jobset)"/config/components/crd/bases/*.yaml \
  "$(of github.com/kubeflow/trainer/v2)"/manifests/base/crds/trainer.*.yaml \
  "$(of github.com/ray-project/kuberay/ray-operator)"/config/crd/bases/ray.io_rayclusters.yaml
echo "$sum $others" >"$dir/built"
echo "built $dir"
cd ../..
[[ ${1:-} != kueue ]] || kueue
