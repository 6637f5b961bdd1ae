#!/bin/bash
# Types each argument into one shell, and stops at the first that fails. /tmp/output keeps the last standard output.
for line; do
  echo "\$ $line"
  if [[ $line == *" -it "* ]]; then
    script -qec "$line" /dev/null <<<exit
  else
    eval "$line" </dev/null
  fi >/tmp/output 2>/tmp/errors
  code=$?
  if [[ $code != 0 ]]; then
    tail -q -n 40 /tmp/output /tmp/errors
    echo "exit code $code"
    exit 1
  fi
  if [[ $line == *gpupool* ]]; then
    cat /tmp/errors /tmp/output
  else # Installers print thousands of lines.
    cat /tmp/errors /tmp/output | tail -n 4 | cut -c 1-200
  fi
done
