// Package version lists gpupool's releases and names the running build. Its cost does not depend on
// the cluster.
//
// A build between releases is a pre-release of the next one, such as
// 0.4.0-dev.20261226181438.gae498dde: the commit's time in UTC, then its hash. Semantic versioning,
// dpkg and rpm all order that after earlier commits and before 0.4.0. It has no "+", so it is also a
// valid image tag, and it needs neither tags nor history. scripts/version.sh prints the same string.
package version

import (
	_ "embed"
	"runtime/debug"
	"strings"
	"time"
)

// releaseTable has a line VERSION COMMIT FORMAT for each release. Its last line holds only the next version.
//
//go:embed releases.txt
var releaseTable string

// Next returns the number of the release that is being developed.
func Next() string {
	words := strings.Fields(releaseTable)
	return words[len(words)-1]
}

// Current returns the version of this program: linkerVersion if it is set, and otherwise a version derived from the Go
// build information.
func Current(linkerVersion string) string {
	if linkerVersion != "" {
		return linkerVersion
	}
	info, ok := debug.ReadBuildInfo()
	if !ok {
		info = &debug.BuildInfo{}
	}
	return fromBuildInfo(info)
}

// commitTimeLayout is the layout of the time in a development version, and in Go's pseudo-versions.
const commitTimeLayout = "20060102150405"

func fromBuildInfo(info *debug.BuildInfo) string {
	module := info.Main.Version
	if tag, ok := strings.CutPrefix(module, "v"); ok && !strings.ContainsAny(tag, "-+") {
		return tag
	}
	vcs := map[string]string{}
	for _, s := range info.Settings {
		vcs[s.Key] = s.Value
	}
	if at, err := time.Parse(time.RFC3339, vcs["vcs.time"]); err == nil {
		return devVersion(at.UTC().Format(commitTimeLayout), vcs["vcs.revision"], vcs["vcs.modified"] == "true")
	}
	// "go install module@commit" records only a pseudo-version, which ends in TIME-HASH.
	if parts := strings.Split(module, "-"); len(parts) == 3 && len(parts[1]) >= len(commitTimeLayout) {
		return devVersion(parts[1][len(parts[1])-len(commitTimeLayout):], parts[2], false /* dirty */)
	}
	return Next() + "-dev"
}

func devVersion(timestamp, commit string, dirty bool) string {
	v := Next() + "-dev." + timestamp + ".g" + commit[:min(len(commit), 8)]
	if dirty {
		v += ".dirty"
	}
	return v
}
