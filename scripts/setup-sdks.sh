#!/usr/bin/env bash
# Installs Anthropic's SDK, LiteLLM and huggingface_hub into bin/sdks, for the long tests of the model API and the cache.
set -euo pipefail
cd "$(dirname "$0")/.."

packages='anthropic==2.25.0 litellm==1.116.0 huggingface_hub==2.10.0'
out=bin/sdks
[[ $(cat $out/version 2>/dev/null) != "$packages" ]] || exit 0
echo "fetching Anthropic's SDK and LiteLLM into $out: once, 330 MB"
rm -rf $out
if python3 -m venv $out && $out/bin/pip install -q --disable-pip-version-check --no-compile $packages; then
  echo "$packages" >$out/version
else
  rm -rf $out
  echo "gpupool: they could not be installed, so their tests are skipped." >&2
fi
