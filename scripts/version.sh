#!/usr/bin/env bash
# Prints the version of this tree, in the form that package internal/version describes: 0.4.0 at the tag v0.4.0, and before
# it 0.4.0-dev.TIME.gCOMMIT. The Go toolchain records no commit in a git worktree, so make passes this to the linker.
set -euo pipefail
cd "$(dirname "$0")/.."

next=$(tail -n 1 internal/version/releases.txt)
# A source archive has no .git, and may be unpacked inside another repository.
if [[ ! -e .git ]] || ! commit=$(git rev-parse -q --verify HEAD 2>/dev/null); then
  echo "$next-dev"
  exit
fi
dirty=
[[ -z $(git status --porcelain) ]] || dirty=.dirty
if [[ -z $dirty ]] && tag=$(git tag --points-at HEAD | grep -Ex 'v[0-9]+\.[0-9]+\.[0-9]+' | sort -V | tail -n 1); then
  echo "${tag#v}"
else
  echo "$next-dev.$(TZ=UTC git log -1 --no-show-signature --format=%cd --date=format-local:%Y%m%d%H%M%S).g${commit:0:8}$dirty"
fi
