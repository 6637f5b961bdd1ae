#!/usr/bin/env bash
# Runs the tests, then says what was skipped and why: test.sh [-short] [PACKAGE...]
#
# With -short it runs every package briefly. Without it, it runs the packages that have long tests in full, and the
# concurrent packages with the race detector: elsewhere that finds nothing and takes ten times as long. The suites of
# test/e2e and the web UI's tests mostly wait for other programs, so four tests of a package run at once.
#
#   GPUPOOL_TEST_LOG=FILE       keeps the output of go test -json
#   GPUPOOL_TEST_SKIP=REGEXP    leaves out these tests
#   GPUPOOL_TEST_WITHOUT=REGEXP leaves out these packages
#   GPUPOOL_TEST_PASSED=A|B|... leaves out these too, except under the race detector (complete-tests.sh)
set -euo pipefail
cd "$(dirname "$0")/.."
umask 022 # tests make files that others are to read

concurrent() { grep -E '/(client|internal/(server|site|journal|models))(/|$)' | grep -vE '/(server/(web|accounting)|models/schedule)$' || true; }

short=
if [[ ${1:-} == -short ]]; then short=-short && shift; fi
if [[ $# -gt 0 ]]; then
  packages=$(go list "$@")
elif [[ -n $short ]]; then
  packages=$(go list ./... ./testdata/nvml)
else
  packages=$(go list ./test/e2e/... $(go list ./... | concurrent) $(grep -rlE 'hosttest\.Long|testing\.Short' --include='*_test.go' client cmd internal | xargs -n 1 dirname | sort -u | sed 's,^,./,'))
fi
packages=$(grep -vE "${GPUPOOL_TEST_WITHOUT:-^$}" <<<"$packages")

export GOGC=${GOGC:-400} # Memory for speed, in the compiler and in the tests.
unset PYTHONDONTWRITEBYTECODE # Each start of Jupyter, Snakemake or an SDK would compile all of it again.
race=-race
export GORACE=atexit_sleep_ms=0 # else each program of a test sleeps a second at its end
if [[ $(go env CGO_ENABLED) != 1 ]] || ! command -v "$(go env CC)" >/dev/null; then
  race= && echo "Without a C compiler there is no race detector, and no test of NVIDIA GPUs."
fi
longest='/(e2e/(auth|local|models|monitoring|notebooks|recovery|slurm|upgrade)|server/(web|api)|runner/(podman|process)|driver/nvidia|core/engine|journal/redis|models/(worker|openai))$' # they begin first
packages=$(grep -E "$longest" <<<"$packages"; grep -vE "$longest" <<<"$packages") || true
watched=
if [[ -z $short ]]; then watched=$(concurrent <<<"$packages"); fi
others=$(grep -vxF "${watched:-none}" <<<"$packages" || true)
# These tests of concurrent packages put much input through one caller. Under the race detector they would take a third
# of its time, so they run without it.
bulk='ReleaseHistories|OpenAPIFuzz|OpenAPIFuzzBites|PagesAreBoundedInBytes|ListingIsWholeOrRefused|EachSettingTakesEffect|EachUndoGivesWhatTheUserHadBefore|ArchiveLeavesRoomForTheJournalAndABackup'
with_bulk=
if [[ -n $watched ]]; then
  with_bulk=$(grep -rlE --include='*_test.go' "^func Test($bulk)\(" client internal | xargs -n 1 dirname | sed 's,^,./,')
  with_bulk=$(go list $with_bulk | grep -xF "$watched" || true)
fi
# Long simulations only compute, and have no deadline, so they take the CPU time that the other tests leave.
simulations=
if [[ -z $short ]]; then
  simulations=$(grep -E '/internal/(lab/(serving|bench|storm)|core/engine)$' <<<"$others" || true)
  others=$(grep -vxF "${simulations:-none}" <<<"$others" || true)
fi
# Short tests wait about as long as they compute: two packages at once leave two cores idle.
atonce=
if [[ -n $short && $(nproc 2>/dev/null || echo 4) -lt 4 ]]; then atonce=-p=4; fi
toolexec=
if [[ -n $short ]]; then toolexec="\"$PWD/scripts/link-cache.sh\" \"$PWD/bin/test/linked\""; fi
skip=${GPUPOOL_TEST_SKIP:-}
skip_others=$skip
if [[ -n ${GPUPOOL_TEST_PASSED:-} ]]; then skip_others="${skip:+$skip|}^($GPUPOOL_TEST_PASSED)\$"; fi
unset GPUPOOL_TEST_PASSED # It is long, and tasks inherit the tests' environment.
export short atonce toolexec race watched others simulations bulk with_bulk skip skip_others

# All suites share one binary. A suite that runs alone builds it itself, in the same way (test/harness).
if grep -qE '/(test/e2e/|cmd/gpupool$)' <<<"$packages"; then
  export GPUPOOL_TEST_BINARY=$PWD/bin/test/gpupool
  go build -buildvcs=false -ldflags '-s -w' -o "$GPUPOOL_TEST_BINARY" ./cmd/gpupool
fi

# make lint vets. Results are not cached: go test would record and check every file that a test has looked at, all of
# /proc included, which takes a tenth of the run.
log=${GPUPOOL_TEST_LOG:-}
if [[ -z $log ]]; then
  log=$(mktemp)
  trap 'rm -f "$log"' EXIT
fi
accounts() { grep -o '^gpupool-[^:]*' /etc/passwd || true; }
accounts_before=$(accounts)
code=0
go tool -modfile=tools/go.mod gotestsum --format pkgname --format-hide-empty-pkg --hide-summary skipped --jsonfile "$log" --raw-command -- bash -c '
  code=0
  later=$(mktemp)
  export -n skip_others
  [[ -z $simulations ]] || nice -n 19 go test -json -count 1 -vet=off -timeout 80m -skip "$skip_others" $simulations >"$later" &
  [[ -z $watched ]] || go test -json -count 1 -vet=off -timeout 30m -skip "${skip:+$skip|}^Test($bulk)\$" $race $watched || code=1
  [[ -z $with_bulk ]] || go test -json -count 1 -vet=off -timeout 30m -skip "$skip_others" -run "^Test($bulk)\$" $with_bulk || code=1
  [[ -z $others ]] || go test -json -count 1 -vet=off -timeout 60m -parallel 4 -skip "$skip_others" -toolexec "$toolexec" $short $atonce $others || code=1
  wait $! || code=1
  cat "$later" && rm -f "${later:?}"
  exit $code' || code=$?

if left=$(accounts | grep -vxF "${accounts_before:-none}"); then
  echo "Tests have left these system accounts behind; CONTRIBUTING.md says how to avoid them:" $left
  code=1
fi

# Each reason once, with the number of tests (internal/site/hosttest).
sed -n 's/.*"Output":".*not on this host: \(.*\)\\n"}$/\1/p' "$log" | sed -e 's/\\"/"/g' -e "/'\$/d" | sort | uniq -c | sort -rn | sed 's/^ *\([0-9]*\) /  skipped \1: /'
exit "$code"
