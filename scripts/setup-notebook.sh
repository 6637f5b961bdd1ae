#!/usr/bin/env bash
# Installs JupyterLab, JupyterHub and its proxy (all BSD) into bin/jupyter, for the long tests of docs/recipes.md.
set -euo pipefail
cd "$(dirname "$0")/.."

packages='jupyterlab==4.7.1 jupyter_server==2.21.3 jupyter_client==8.10.0 ipykernel==7.4.0 jupyterhub==6.3.0'
proxy=configurable-http-proxy@5.4.0
out=bin/jupyter
[[ $(cat $out/version 2>/dev/null) != "$packages $proxy" ]] || exit 0
echo "fetching JupyterLab and JupyterHub into $out: once, 60 MB"
rm -rf $out
if python3 -m venv $out && $out/bin/pip install -q --disable-pip-version-check --no-compile $packages &&
  npm install --silent --no-audit --no-fund --global --prefix $out $proxy; then
  echo "$packages $proxy" >$out/version
else
  rm -rf $out
  echo "gpupool: they could not be installed, so their tests are skipped." >&2
fi
