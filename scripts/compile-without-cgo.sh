#!/usr/bin/env bash
# Checks that the packages with cgo constraints, and their tests, also compile for a user who has no C compiler.
#
# Each package is compiled as the list of files that such a user gets. Setting CGO_ENABLED=0 would compile nearly all
# dependencies a second time, which takes minutes.
set -euo pipefail
cd "$(dirname "$0")/.."

grep -rlE '^//go:build.*cgo' --include='*.go' client cmd internal test testdata | xargs -n 1 dirname | sort -u | while read -r dir; do
  files=$(CGO_ENABLED=0 go list -e -f '{{join .GoFiles " "}} {{join .TestGoFiles " "}}' "./$dir")
  read -ra names <<<"$files"
  [[ ${#names[@]} == 0 ]] || go test -c -vet=off -ldflags=-s -o /dev/null "${names[@]/#/$dir/}"
done
