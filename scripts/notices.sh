#!/usr/bin/env bash
# Prints the licence notices of the third-party code that a Go program links: notices.sh PACKAGE
#
# GOOS, GOARCH and CGO_ENABLED select the build, as for go build. It fails if a linked package has no licence file.
set -euo pipefail
shopt -s nullglob nocaseglob
export LC_ALL=C

heading() { printf '\n================================================================================\n%s\n\n' "$1"; }

# notice_files prints "MODULE VERSION<tab>MODULE'S DIRECTORY<tab>FILE" for each file that applies to a linked package.
# Code that a module has copied from elsewhere keeps its licence in a subdirectory, so every parent directory counts.
notice_files() {
  local module root dir headers header file licensed
  local format=$'{{with .Module}}{{if not .Main}}{{.Path}} {{.Version}}\t{{.Dir}}\t{{$.Dir}}\t{{if $.CgoFiles}}{{join $.HFiles " "}}{{end}}{{end}}{{end}}'
  go list -buildvcs=false -deps -f "$format" "$1" | while IFS=$'\t' read -r module root dir headers; do
    for header in $headers; do printf '%s\t%s\t%s\n' "$module" "$root" "$dir/$header"; done
    licensed=
    while [[ $dir == "$root"* ]]; do
      for file in "$dir"/{licen[cs]e,copying,unlicense}*; do
        if [[ -f $file && $file != *.go ]]; then licensed=1; fi
      done
      for file in "$dir"/{licen[cs]e,copying,unlicense,notice,patents}*; do
        if [[ -f $file && $file != *.go ]]; then printf '%s\t%s\t%s\n' "$module" "$root" "$file"; fi
      done
      dir=${dir%/*}
    done
    if [[ -z $licensed ]]; then
      echo "notices.sh: $module has no LICENSE or COPYING file in $root: use a version that has one" >&2
      exit 1
    fi
  done
}

# Homebrew keeps Go's licence beside GOROOT, and Linux distributions move it to /usr/share.
go_licence() {
  local goroot file
  goroot=$(go env GOROOT)
  for file in "$goroot"/{.,..}/LICENSE /usr/share/licenses/{go,golang}/LICENSE /usr/share/doc/golang-*-go/copyright; do
    if [[ -f $file ]]; then cat "$file" && return; fi
  done
  echo "notices.sh: there is no LICENSE in $goroot: build with a toolchain from go.dev" >&2
  return 1
}

files=$(notice_files "${1:?usage: notices.sh PACKAGE}" | sort -u)
echo "This program includes the third-party software below. To get the source code of a module, run"
echo "go mod download MODULE@VERSION."
heading "The Go standard library, $(go env GOVERSION)"
go_licence
heading "A sample of the Philly trace, in lab bench"
echo "By Microsoft (https://github.com/msr-fiddle/philly-traces), under CC BY 4.0. It is sampled and converted."
heading "An excerpt of the ServeGen traces, in lab bench"
echo "By Alibaba (https://github.com/alibaba/ServeGen), under the Apache License, Version 2.0. It is selected and rounded."
heading "A part of Ray's protocol definitions, in gpupool ray"
echo "By the Ray authors (https://github.com/ray-project/ray), under the Apache License, Version 2.0. It is trimmed."
heading "Preact, in the web UI"
cat "$(dirname "$0")/../internal/server/web/page/vendor/LICENSE"
[[ -n $files ]] || exit 0
while IFS=$'\t' read -r module root file; do
  if [[ $file == *.h ]]; then
    # A C header, such as NVIDIA's nvml.h, states its own terms in the comments before its first directive.
    text=$(sed -n '/^#/q; p' "$file")
  else
    text=$(<"$file")
  fi
  heading "$module: ${file#"$root"/}"
  printf '%s\n' "$text"
done <<<"$files"
