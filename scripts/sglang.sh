#!/usr/bin/env bash
# Runs the tests that need the real SGLang, on a CPU. The first run installs it and a small model into bin/sglang: 10 GB.
set -euo pipefail
cd "$(dirname "$0")/.."
out=$PWD/bin/sglang
if [[ ! -e $out/ready ]]; then
  python3 -m venv "$out" && "$out/bin/pip" install -q uv
  # SGLang's own dependencies include kernels that load only on a GPU. Those of vLLM cover nearly all the others.
  export VIRTUAL_ENV=$out UV_COMPILE_BYTECODE=1
  "$out/bin/uv" pip install -q vllm==0.36.0
  "$out/bin/uv" pip install -q --no-deps sglang==1.0.1
  "$out/bin/uv" pip install -q transformers==5.19.0 meteorjson IPython gguf xxhash zstandard easydict scipy soundfile orjson
  HF_HOME=$out/hf "$out/bin/python" internal/models/worker/testdata/vllm_models.py "$out/models"
  rm -rf "${out:?}/hf"
  touch "$out/ready"
fi
packages=$("$out/bin/python" -c 'import sysconfig; print(sysconfig.get_path("purelib"))')
cp testdata/sglang/sglang_stubs.py "$packages"
echo 'import sglang_stubs' >"$packages/sglang_stubs.pth"
GPUPOOL_TEST_SGLANG=$out go test -count 1 -timeout 1h -v -run '^TestRealSGLang' ./test/e2e/models
GPUPOOL_TEST_HUB_PYTHON=$out/bin/python go test -count 1 -v -run '^TestFaultyHub$' ./internal/models/hub
