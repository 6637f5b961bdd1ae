#!/usr/bin/env bash
# Writes this machine's hardware report, for a bug report. It sends nothing anywhere.
#
#   scripts/hardware-report.sh [DIRECTORY]   wraps gpupool doctor --report, which changes nothing on the GPUs;
#                                            run it as the user who runs the server
#   scripts/hardware-report.sh --run         is make report: it also tests a model on the free GPUs (cmd/gpupool-report)
set -euo pipefail

describe_machine() {
  local out=${1:-gpupool-hardware-$(date -u +%Y%m%dT%H%M%SZ)} gpupool
  gpupool=$(command -v gpupool || command -v "$(dirname "$0")/../bin/gpupool") || {
    echo "gpupool is neither in PATH nor in bin/: run make build" >&2
    exit 1
  }
  mkdir -p "$out"
  rm -f "${out:?}/report.txt"
  # doctor exits with 1 if a check fails, and that is when a report is wanted.
  "$gpupool" doctor --report "$out/report.txt" || [[ -s $out/report.txt ]]
}

# give_up ends a run that has no binary to write its file. Only the first argument goes into the file.
give_up() {
  printf '%s\n' "# Hardware report of gpupool $(scripts/version.sh) on $(uname -sm)." "#   fail  setup-build" \
    "#         $1 (after $SECONDS s)" >"$file"
  printf '%s\n' "make report: $1" "${@:2}" "The report is $file" "If you cannot get further, please attach it to an issue:" \
    "  https://github.com/gpupool/gpupool/issues/new?template=gpu-report.yml" >&2
  exit 1
}

build() {
  [[ $(uname) == Linux ]] || give_up "it needs Linux with an NVIDIA GPU"
  [[ -n ${CC:-} ]] || command -v gcc >/dev/null ||
    give_up "gcc is not installed" "As root, run: apt-get install -y gcc g++ libc6-dev (on RHEL: dnf install -y gcc gcc-c++)"
  [[ -e bin/gpupool ]] || (($(df -Pk . | awk 'NR == 2 { print $4 }') >= 3000000)) ||
    give_up "less than 3 GB of disk are free" "Free up to 35 GB, or clone gpupool onto a larger disk."
  scripts/setup.sh || give_up "Go is missing or too old, or its modules could not be downloaded"
  make build NVML=1 || give_up "gpupool could not be built"
  CGO_ENABLED=1 go build -ldflags '-s -w' -o bin/gpupool-report ./cmd/gpupool-report || give_up "gpupool-report could not be built"
}

test_machine() {
  cd "$(dirname "$0")/.."
  file=$PWD/gpupool-report.txt
  cat <<'END'
This tests gpupool on the GPUs that nobody is using, and writes one file. It takes 30 to 50 minutes.
It builds gpupool (250 MB of Go modules), and checks the driver, Python and the disk. If they will do,
it downloads vLLM (4 GB) and a public model (up to 16 GB) into bin/report, unless you have them.
END
  trap 'give_up "the build was interrupted"' INT TERM HUP
  build
  exec bin/gpupool-report bin/gpupool bin/report "$file"
}

if [[ ${1:-} == --run ]]; then test_machine; else describe_machine "$@"; fi
