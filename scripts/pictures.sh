#!/usr/bin/env bash
# Regenerates docs/img from real servers, on mock GPUs with stand-in engines. It needs Chromium and ten minutes. All
# screenshots, also the dark and the narrow ones, stay in bin/pictures. The published ones use the font Inter.
set -euo pipefail
cd "$(dirname "$0")/.."

export GPUPOOL_SHOTS=$PWD/bin/pictures
mkdir -p "$GPUPOOL_SHOTS"
GPUPOOL_TARGET=check-headline go test -count 1 -timeout 1h -v -run '^TestPictures$' ./test/e2e/models
go test -count 1 -run '^TestViews$' ./internal/server/web
cp "$GPUPOOL_SHOTS"/{timeline,requests}.png docs/img/
for page in gpus task; do
  cp "$GPUPOOL_SHOTS/$page-admin-1280-light.png" "docs/img/$page.png"
done
