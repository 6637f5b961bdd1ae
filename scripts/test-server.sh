#!/usr/bin/env bash
# make test-server: builds this tree's .deb and the last release's, and tests them in virtual machines.
# Arguments go to go test, such as -run TestServer/trixie/reboot.
set -euo pipefail
cd "$(dirname "$0")/.."
previous=$(awk '!/^#/ && NF == 3 {commit = $2} END {print commit}' internal/version/releases.txt)

# deb TREE VERSION FILE
deb() {
  VERSION=$2 PLATFORMS=linux/amd64 ONLY_DEB=1 "$1/scripts/release.sh" >/dev/null
  cp "$1"/bin/release/*.deb "$3"
}

./scripts/setup-vm.sh
if [[ ! -e bin/vm/previous.deb ]]; then
  tree=$(mktemp -d)
  trap 'rm -rf "$tree"' EXIT
  git archive $previous | tar -C "$tree" -x
  cp scripts/release.sh scripts/notices.sh "$tree/scripts/"
  deb "$tree" 0.0.1 bin/vm/previous.deb
fi
deb . 0.0.2 bin/vm/current.deb
GPUPOOL_TARGET=test-server go test -count 1 -timeout 3h -v -run '^TestServer' ./internal/cli/systemd "$@"
