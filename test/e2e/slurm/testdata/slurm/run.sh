#!/usr/bin/env bash
# Runs every NAME.sh of a directory, all at once, each in a directory of its own: run.sh DIRECTORY.
# What a case prints goes to NAME.got, with its directory as DIR and the job ID in $j as JOB.

# await repeats a condition until it holds, for at most five minutes.
await() {
  local end=$((SECONDS + 300))
  until eval "$1" >/dev/null 2>&1; do
    ((SECONDS < end)) || { echo "gave up waiting for: $1" && exit 1; }
    sleep 0.5
  done
}

# ended JOB [ROWS] waits until accounting has the end of a job: of that many rows, steps included.
# Slurm's accounting is asynchronous. It may record a step before its job, which is named "allocation" until its own
# record follows, keep an array's pending row for a while, and have the end of a job that squeue shows as completing.
ended() {
  await "[[ \$(sacct -nP -j $1 -o State,JobName | grep -v '|allocation' | grep -cE '^(COMPLETED|FAILED|CANCELLED|TIMEOUT)') -ge ${2:-2} ]]"
  await "[[ -z \$(squeue -h -j $1) ]] && ! sacct -nP -j $1 -o State | grep -E '^(PENDING|RUNNING)'"
}

# status prints a command's output and exit code. Error messages are free to say more than Slurm's.
status() {
  "$@" 2>>errors
  echo "exit $?"
}

normalize() {
  local job=${j:-JOB}
  sed -E "s|$dir|DIR|g; s/^$job(\\||_|\\.batch)/JOB\\1/; s/(job |Id=|slurm-|out-)$job(\\b|_)/\\1JOB\\2/g" "$dir/printed" >"$dir.got"
}

for case in "$1"/*.sh; do
  dir=${case%.sh}
  mkdir "$dir"
  (
    cd "$dir" || exit
    trap normalize EXIT
    # shellcheck source=/dev/null
    source "$case" >printed 2>>errors </dev/null
  ) &
done
wait
