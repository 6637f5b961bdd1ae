#!/usr/bin/env bash
# Regenerates docs/img from real servers, on mock GPUs with stand-in engines. It needs Chromium and ten minutes. All
# screenshots, also the dark and the narrow ones, stay in bin/pictures.
set -euo pipefail
cd "$(dirname "$0")/.."

export GPUPOOL_SHOTS=$PWD/bin/pictures
mkdir -p "$GPUPOOL_SHOTS"
GPUPOOL_TARGET=check-headline go test -count 1 -timeout 1h -v -run '^TestPictures$' ./test/e2e/models
go test -count 1 -run '^TestCards$' ./internal/server/web
cp "$GPUPOOL_SHOTS"/{timeline,requests}.png docs/img/
cp "$GPUPOOL_SHOTS/cards-light-desk.png" docs/img/page-cards.png
