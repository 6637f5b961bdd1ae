#!/usr/bin/env bash
# Downloads packages of any Debian release into DIR: debian-download.sh DIR SUITE COMPONENT PACKAGE...
#
# It uses the host's mirror, with package lists of its own: no root is needed, and the system's apt state is not touched.
set -euo pipefail

dir=$(realpath "$1") suite=$2 component=$3
shift 3
keyring=/usr/share/keyrings/debian-archive-keyring.gpg

# archive prints the Debian mirror that this machine is configured with.
archive() {
  # shellcheck disable=SC2016 # apt expands these
  apt-get indextargets --no-release-info --format '$(REPO_URI) $(RELEASE)' |
    awk '$2 ~ /^(bookworm|trixie|stable|oldstable)$/ && !found {print $1; found = 1}'
}

if ! command -v apt-get >/dev/null || [[ ! -f $keyring ]] || ! mirror=$(archive) || [[ -z $mirror ]]; then
  echo "gpupool: cannot download $*: this host has no Debian mirror" >&2
  exit 1
fi
mkdir -p "$dir/lists/partial" "$dir/none"
echo "deb [signed-by=$keyring] $mirror $suite $component" >"$dir/sources.list"
apt=(apt-get -qq -o "Dir::Etc::SourceList=$dir/sources.list" -o "Dir::Etc::SourceParts=$dir/none"
  -o "Dir::State::Lists=$dir/lists" -o "Dir::State::status=/dev/null" -o "Dir::Cache=$dir/cache"
  -o Acquire::Languages=none -o Acquire::Retries=3 -o "APT::Sandbox::User=$(id -un)")
# The hooks of the system's configuration act on the system's own lists and cache.
printf '#clear APT::Update::%s;\n' Pre-Invoke Post-Invoke Post-Invoke-Success >"$dir/apt.conf"
"${apt[@]}" -c "$dir/apt.conf" update
cd "$dir"
"${apt[@]}" download "$@"
