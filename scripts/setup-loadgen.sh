#!/usr/bin/env bash
# Installs MLPerf's LoadGen (Apache-2.0) into bin/loadgen, for the test that compares its verdicts with those of gpupool loadtest.
# Quiet when it is there. Where it cannot be installed, that test is skipped.
set -euo pipefail
cd "$(dirname "$0")/.."

package=mlcommons-loadgen==6.0.17
out=bin/loadgen
[[ $(cat $out/version 2>/dev/null) != "$package" ]] || exit 0
command -v python3 >/dev/null || exit 0
echo "fetching MLPerf's LoadGen: once, 1 MB; a Python after 3.13 has no wheel, so a C++ compiler builds it"
rm -rf $out && mkdir -p $out
if python3 -m pip install -q --disable-pip-version-check --no-deps --prefer-binary --target $out "$package" 2>$out/errors; then
  echo "$package" >$out/version
else
  echo "gpupool: LoadGen could not be fetched, so its test is skipped: $(tail -n 1 $out/errors)" >&2
fi
