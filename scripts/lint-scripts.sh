#!/usr/bin/env bash
# Lints the Python and JavaScript files that are not in lint-exempt.txt. mypy checks the Python files that are not
# test code, and tsc the web UI's modules that begin with @ts-check, against docs/openapi.yaml.
# The tools are installed into bin/.lint the first time. The dot hides the Go files of an npm package from Go.
set -euo pipefail
cd "$(dirname "$0")/.."

python_tools='ruff==0.17.9 mypy==2.5.0'
node_tools='eslint@10.18.0 @eslint/js@10.0.1 globals@17.16.0'
# openapi-typescript needs the library of TypeScript 5, which 7 does not have. Preact is here for its types.
preact=$(sed -n '1s|^// Preact \([0-9.]*\),.*|\1|p' internal/server/web/page/vendor/preact.js)
node_tools+=" tsc@npm:typescript@7.1.2 openapi-typescript@7.13.0 typescript@5.9.3 preact@$preact"
out=$PWD/bin/.lint
if [[ $(cat "$out/version" 2>/dev/null) != "$python_tools $node_tools" ]]; then
  rm -rf "$out"
  python3 -m venv "$out"
  "$out/bin/pip" install -q --disable-pip-version-check $python_tools
  npm install --silent --no-audit --no-fund --prefix "$out" $node_tools
  echo "$python_tools $node_tools" >"$out/version"
fi

files() { git ls-files "$@" | grep -vxFf scripts/lint-exempt.txt || true; }
files '*.py' | xargs -r "$out/bin/ruff" check --no-cache
files '*.py' ':!*testdata/*' | xargs -r "$out/bin/mypy" --strict --cache-dir "$out/cache"
files '*.js' '*.mjs' ':!*/vendor/*' | NODE_PATH=$out/node_modules xargs -r "$out/node_modules/.bin/eslint" --config scripts/eslint.config.cjs

unchecked=$(git grep -l "from './vendor/" internal/server/web/page | xargs grep -L '^// @ts-check' || true)
[[ -z $unchecked ]] || { echo "these modules use Preact, so their first line must be // @ts-check:" $unchecked >&2; exit 1; }
"$out/node_modules/.bin/openapi-typescript" docs/openapi.yaml --default-non-nullable=false -o "$out/openapi.d.ts" >/dev/null
"$out/node_modules/tsc/bin/tsc" -p internal/server/web
