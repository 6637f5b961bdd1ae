package version

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// TestReleases checks the table against the recorded releases and the changelog.
func TestReleases(t *testing.T) {
	changelog, err := os.ReadFile("../../CHANGELOG.md")
	if err != nil {
		t.Fatal(err)
	}
	recorded, err := filepath.Glob("../../testdata/releases/*/data.tar.gz")
	if err != nil || len(recorded) != len(Releases()) {
		t.Errorf("recorded: %q, %v; listed: %v", recorded, err, Releases())
	}
	numbers, format := []string{Next()}, 1
	for _, r := range Releases() {
		if r.Format < format || slices.Contains(numbers, r.Version) {
			t.Errorf("%+v repeats a number, or has a format below %d", r, format)
		}
		if !slices.Contains(recorded, "../../testdata/releases/"+r.Commit+"/data.tar.gz") {
			t.Errorf("%+v is not recorded in testdata/releases", r)
		}
		if !strings.Contains(string(changelog), fmt.Sprintf("\n| %s | %d |\n", r.Version, r.Format)) {
			t.Errorf("%+v is not among the data formats of CHANGELOG.md", r)
		}
		numbers, format = append(numbers, r.Version), r.Format
	}
	for _, number := range numbers {
		if strings.Count(number, ".") != 2 {
			t.Errorf("%q is not a version", number)
		}
	}
	if !strings.Contains(string(changelog), "\n## "+Next()+" ") {
		t.Errorf("%s has no heading in CHANGELOG.md", Next())
	}
}

func buildInfo(module, commit, at, modified string) *debug.BuildInfo {
	info := &debug.BuildInfo{Main: debug.Module{Version: module}}
	if commit != "" {
		info.Settings = []debug.BuildSetting{{Key: "vcs.revision", Value: commit}, {Key: "vcs.time", Value: at}, {Key: "vcs.modified", Value: modified}}
	}
	return info
}

func TestFromBuildInfo(t *testing.T) {
	const commit, at = "ae498ddea1a9cc5934fb4fe2d9ef93110644a8ae", "2026-12-26T18:14:38Z"
	dev := Next() + "-dev.20261226181438.gae498dde"
	for _, c := range []struct {
		name string
		info *debug.BuildInfo
		want string
	}{
		{"clone without tags", buildInfo("v0.0.0-20261226181438-ae498ddea1a9", commit, at, "false"), dev},
		{"after a tag", buildInfo("v0.3.1-0.20261226181438-ae498ddea1a9", commit, at, "false"), dev},
		{"modified", buildInfo("v0.0.0-20261226181438-ae498ddea1a9+dirty", commit, at, "true"), dev + ".dirty"},
		{"at a tag", buildInfo("v1.2.3", commit, at, "false"), "1.2.3"},
		{"modified at a tag", buildInfo("v1.2.3+dirty", commit, at, "true"), dev + ".dirty"},
		{"go install", buildInfo("v0.0.0-20261226181438-ae498ddea1a9", "", "", ""), dev},
		{"go install after a tag", buildInfo("v0.3.1-0.20261226181438-ae498ddea1a9", "", "", ""), dev},
		{"source archive", buildInfo("(devel)", "", "", ""), Next() + "-dev"},
	} {
		if got := fromBuildInfo(c.info); got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
	if got := Current("9.9.9"); got != "9.9.9" {
		t.Errorf("the linker set 9.9.9, got %s", got)
	}
}

// TestScriptAgrees checks that make and a plain go build give one commit the same version.
func TestScriptAgrees(t *testing.T) {
	const at = "2026-12-26T19:14:38+01:00"
	dir := t.TempDir()
	run := func(args ...string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
		cmd.Dir = dir
		cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "TZ=Asia/Tokyo", "GIT_COMMITTER_DATE=" + at, "GIT_CONFIG_NOSYSTEM=1"}
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%q: %v\n%s", args, err, out)
		}
		return strings.TrimSpace(string(out))
	}
	expect := func(info *debug.BuildInfo) {
		t.Helper()
		if got, want := run("bash", "scripts/version.sh"), fromBuildInfo(info); got != want {
			t.Errorf("the script prints %s, and the program %s", got, want)
		}
	}
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	run("mkdir", "-p", "scripts", "internal/version")
	run("cp", root+"/scripts/version.sh", "scripts")
	run("cp", root+"/internal/version/releases.txt", "internal/version")
	expect(buildInfo("(devel)", "", "", ""))

	run("git", "init", "-q")
	run("git", "add", ".")
	run("git", "-c", "user.name=test", "-c", "user.email=test@example.com", "commit", "-qm", "test")
	commit := run("git", "rev-parse", "HEAD")
	expect(buildInfo("", commit, at, "false"))
	run("git", "tag", "v1.2.3")
	expect(buildInfo("v1.2.3", commit, at, "false"))
	run("touch", "new")
	expect(buildInfo("v1.2.3+dirty", commit, at, "true"))
}

// Release is a published version, whose data every later one must open.
type Release struct {
	Version string // such as "0.3.0"
	Commit  string // abbreviated hash, and the name of its directory in testdata/releases
	Format  int    // the data format that it writes
}

// Releases returns the published releases, oldest first.
func Releases() (releases []Release) {
	for line := range strings.Lines(releaseTable) {
		if f := strings.Fields(line); len(f) == 3 && !strings.HasPrefix(line, "#") {
			format, _ := strconv.Atoi(f[2]) // The table is compiled in, and TestReleases checks it.
			releases = append(releases, Release{Version: f[0], Commit: f[1], Format: format})
		}
	}
	return releases
}
