#!/usr/bin/env bash
# Copies a release of Preact into the web UI: vendor-preact.sh VERSION
#
# The one change is the hooks' import. A bare name needs an import map, which the content security policy forbids.
set -euo pipefail
cd "$(dirname "$0")/../internal/server/web/page/vendor"
version=${1:?usage: vendor-preact.sh VERSION}
tmp=$(mktemp -d)
trap 'rm -rf "${tmp:?}"' EXIT
npm pack --silent --pack-destination "$tmp" "preact@$version" >/dev/null
tar -xzf "$tmp"/*.tgz -C "$tmp"
copy() {
  echo "// Preact $version, under the MIT License (see LICENSE). Written by scripts/vendor-preact.sh."
  sed -e '/^\/\/# sourceMappingURL/d' -e 's|from"preact"|from"./preact.js"|' "$tmp/package/$1"
}
copy dist/preact.mjs >preact.js
copy hooks/dist/hooks.mjs >hooks.js
cp "$tmp/package/LICENSE" LICENSE
