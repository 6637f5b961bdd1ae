#!/usr/bin/env bash
# For go test -toolexec: link-cache.sh DIRECTORY TOOL ARGUMENT...
#
# Go caches compiled packages but not test binaries, and linking those takes a third of the short tests' CPU time. This
# keeps each package's last binary under its build ID, which Go derives from all inputs of the link. The tests still run.
# go test -o would do the same, but it refuses two packages of one name.
set -u
cache=$1
shift
[[ ${1##*/} == link && ${2:-} == -o && -n ${TOOLEXEC_IMPORTPATH:-} && " $* " =~ \ -buildid=([^ /]+) ]] || exec "$@"
output=$3 dir=$cache/$TOOLEXEC_IMPORTPATH
kept=$dir/${BASH_REMATCH[1]}

cp "$kept" "$output" 2>/dev/null && exit
"$@" || exit
# A cache that cannot be written only costs time.
{ rm -rf "${dir:?}" && mkdir -p "$dir" && cp "$output" "$kept.$$" && mv "$kept.$$" "$kept" || rm -f "${kept:?}.$$"; } 2>/dev/null
exit 0
