#!/usr/bin/env bash
# Prints the tests that a long run would only repeat, joined by |: complete-tests.sh LOG, where LOG is the JSON of a
# short run.
#
# A name is left out if a test or subtest of that name was skipped or failed in any package (-skip goes by name), or if
# it may do more without -short. That is assumed of a test that uses testing.Short or a conformance suite, and of a whole
# package if one of its helpers does.
set -euo pipefail
cd "$(dirname "$0")/.."

export SCALES='testing[.]Short|(driver|runner|site)test[.]'
scaled=$(grep -rlE --include='*_test.go' "$SCALES" client cmd internal test |
  xargs awk '/^[a-z]/ { declaration = $0 } $0 ~ ENVIRON["SCALES"] { print FILENAME, declaration }' |
  while read -r file declaration; do
    case $declaration in
    'func Test'*'(t *testing.T)'*) echo "$declaration" ;;
    *) cat "$(dirname "$file")"/*_test.go ;;
    esac
  done | sed -n 's/^func \(Test[A-Za-z0-9_]*\)(.*/\1/p')
sed -En 's/.*"Action":"(pass|skip|fail)","Package":"[^"]*","Test":"(Test[A-Za-z0-9_]*).*/\1 \2/p' "$1" |
  awk '$1 == "pass" { passed[$2]; next }
    { repeat[$2] }
    END { for (name in passed) if (!(name in repeat)) print name }' |
  grep -vxF "$scaled" | sort | paste -sd '|'
