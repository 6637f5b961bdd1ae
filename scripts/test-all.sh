#!/usr/bin/env bash
# make test-all: runs every test target, or those that are named, and prints a summary: test-all.sh [TARGET...]
#
# It goes on after a failure, and skips what this host cannot run. Logs and results are kept in bin/test-all/COMMIT. A
# target that has passed on this commit is not run again, unless the tree has changes or that directory is removed.
# GPUPOOL_TESTS=all and GPUPOOL_TEST_PERCENT=20 give the settings of .ci/run.
set -uo pipefail
cd "$(dirname "$0")/.."
exec </dev/null
export GOGC=${GOGC:-400}

# The steps of .ci/run come first. The others follow by what they can find in a minute.
all=(test test-long lint test-kubernetes test-lightning
  chaos-models test-login test-slurm-nodes storm-real check-headline check-scoreboard check-endpoint test-operators chaos-kubernetes
  test-cuda test-vllm test-sglang test-server test-ray fresh test-kubernetes-source)

has() { command -v "$1" >/dev/null; }

# obstacle TARGET prints why the target cannot even start here. What single tests lack, they report themselves.
obstacle() {
  case $1 in
  test-slurm-nodes | storm-real | test-server | fresh) [[ $(id -u) == 0 ]] || echo "needs root" ;;
  esac
  case $1 in
  *kubernetes* | test-operators | test-slurm-nodes)
    has micromamba || [[ -e ${XDG_CACHE_HOME:-$HOME/.cache}/gpupool/kubernetes/tools/version ]] || echo "needs micromamba"
    ;;
  lint) { has python3 && has npm; } || echo "needs Python and npm" ;;
  test-lightning | test-ray) has python3 || echo "needs Python" ;;
  test-vllm | test-sglang) { has python3 && [[ $(uname -sm) == "Linux x86_64" ]]; } || echo "needs Python on Linux x86-64" ;;
  test-cuda) { has python3 && has c++ && has micromamba && [[ $(uname -sm) == "Linux x86_64" ]]; } ||
    echo "needs Python, g++ and micromamba on Linux x86-64" ;;
  test-login) { has java && { has mvn || [[ -x bin/keycloak/bin/kc.sh ]]; }; } || echo "needs Java and Maven" ;;
  test-server) { has qemu-system-x86_64 && has mmdebstrap; } || has apt-get || echo "needs QEMU and mmdebstrap" ;;
  fresh) { has apt-get && unshare --mount --pid --fork true 2>/dev/null; } || echo "needs apt and mount namespaces" ;;
  esac
}

# revision prints the commit, with -dirty if the tree differs from it or is no checkout.
revision() {
  local commit changes
  commit=$(git rev-parse --short=8 HEAD 2>/dev/null) && changes=$(git status --porcelain) || { commit=unknown changes=unknown; }
  echo "$commit${changes:+-dirty}"
}

passed() { [[ -e $dir/$1.result && $(cut -f 1 "$dir/$1.result") == passed ]]; }

# repeats TARGET prints a pattern of the target's tests that another target runs.
repeats() {
  case $1 in
  test-long) echo '^TestKubernetes' ;;
  test-ray) ! passed test-long || echo '^TestRay$' ;;
  esac
}

# lacks LOG prints the reasons for which tests were skipped, other than that they belong to another target.
lacks() {
  sed -En 's/^  skipped [0-9]+: |.*not on this host: //p' "$1" | grep -vE '^a (very )?long test|^a release to record|which make [a-z-]+ builds' |
    sort -u | paste -sd ';' - | sed 's/;/; /g'
}

# run TARGET writes TARGET.result, whose fields are the outcome, the seconds, the revision and a note.
run() {
  local log=$dir/$1.log start=$SECONDS outcome=skipped complete= note after
  note=$(obstacle "$1" | head -n 1)
  if [[ -z $note ]]; then
    echo "== make $1 >$log"
    rm -f "$dir/$1.result"
    if [[ $1 == test-long ]] && passed test; then complete=$(scripts/complete-tests.sh "$dir/test.json"); fi
    if GPUPOOL_TEST_LOG=$PWD/$dir/$1.json GPUPOOL_TEST_SKIP=$(repeats "$1") GPUPOOL_TEST_PASSED=$complete make "$1" >"$log" 2>&1; then
      note=$(lacks "$log")
      # go test succeeds even if it has skipped every test.
      if ! grep -q '^--- SKIP' "$log" || grep -q '^--- PASS' "$log"; then outcome=passed note=${note:+"skipped some: $note"}; fi
    else
      outcome=failed note=$log
    fi
  fi
  after=$(revision)
  if [[ $after != "$commit" ]]; then outcome=failed note="the tree changed during the run"; fi
  printf '%s\t%s\t%s\t%s\n' "$outcome" $((SECONDS - start)) "$after" "$note" >"$dir/$1.result"
  echo "== $1 $outcome${note:+: $note}"
}

summary() {
  local target outcome seconds at note row='%-23s %-8s %9s  %-14s  %s\n'
  printf "$row" target result duration commit note
  for target in "${all[@]}"; do
    outcome="not run" seconds=0 at=- note=
    [[ ! -e $dir/$target.result ]] || IFS=$'\t' read -r outcome seconds at note <"$dir/$target.result"
    printf "$row" "$target" "$outcome" "$(printf '%dm%02ds' $((seconds / 60)) $((seconds % 60)))" "$at" "$note"
  done
}

[[ $# -gt 0 ]] || set -- "${all[@]}"
for target; do
  [[ " ${all[*]} " == *" $target "* ]] || { echo "gpupool: expected one of ${all[*]}; got \"$target\"" >&2 && exit 2; }
done
commit=$(revision)
dir=bin/test-all/$commit
[[ $commit != *-dirty ]] || rm -rf "$dir"
mkdir -p "$dir" || exit 1
trap 'echo && summary | sed "s/ *$//" | tee "$dir/summary.txt"' EXIT
trap 'exit 130' INT TERM

status=0
for target; do
  if passed "$target"; then echo "== $target has passed on $commit"; else run "$target"; fi
  [[ $(cut -f 1 "$dir/$target.result") != failed ]] || status=1
done
exit "$status"
