#!/usr/bin/env bash
# Prints the tests that a long run would only repeat, joined by |: complete-tests.sh LOG, where LOG is the JSON of a
# short run.
#
# A name is left out if a test or subtest of that name was skipped or failed in any package (-skip goes by name), or if
# it may do more without -short. That is assumed of a whole package if one of its tests uses testing.Short or a
# conformance suite. In the slow end-to-end packages it is assumed only of that file.
set -euo pipefail
cd "$(dirname "$0")/.."

scaled=$(grep -rlE --include='*_test.go' 'testing\.Short|(driver|runner|site)test\.' client cmd internal test |
  while read -r file; do
    case $file in
    test/e2e/* | internal/server/web/* | internal/server/api/*) cat "$file" ;;
    *) cat "$(dirname "$file")"/*_test.go ;;
    esac
  done | sed -n 's/^func \(Test[A-Za-z0-9_]*\)(.*/\1/p')
sed -En 's/.*"Action":"(pass|skip|fail)","Package":"[^"]*","Test":"(Test[A-Za-z0-9_]*).*/\1 \2/p' "$1" |
  awk '$1 == "pass" { passed[$2]; next }
    { repeat[$2] }
    END { for (name in passed) if (!(name in repeat)) print name }' |
  grep -vxF "$scaled" | sort | paste -sd '|'
