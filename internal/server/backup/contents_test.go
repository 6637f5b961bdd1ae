package backup

import (
	"cmp"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

type policy int

const (
	excluded policy = iota
	included
	includedWithLogs
)

// dataDirectory classifies the contents of a data directory. The attempts are those of newInstallation.
var dataDirectory = map[string]policy{
	"admin.token":           included,
	"admin.token.old":       included,
	"metrics-token":         included,
	"accounts.json":         included,
	"installation":          included,
	"engine-secret":         included,
	"model-usage.json":      included,
	"model-responses.jsonl": included,
	"model-savings.json":    included,
	"audit/audit.jsonl":     included,
	"secrets/ann/KEY":       included,
	"secrets/ann/.shell-1":  included,

	"token-use.json":                  included,
	"model-usage-daily/coverage.json": included,

	"run/1.1.0/started": includedWithLogs,
	"run/1.1.0/log.0":   includedWithLogs,
	"run/1.1.0/err.0":   includedWithLogs,
	"output/1.1.0/any":  includedWithLogs,

	"run/1.1.0/owner.json": includedWithLogs,
	"run/1.1.0/made":       includedWithLogs,
	"run/1.1.0/fetched":    includedWithLogs,
	"run/1.1.0/kept":       includedWithLogs,

	// The archive has an export of the journal instead.
	"journal.db":        excluded,
	"journal-seen.json": excluded,
	// A restore needs what it has gained since the backup.
	"token-changes.jsonl": excluded,
	// These describe the current machine or process.
	"nvidia/machine.json":   excluded,
	"models-use-containers": excluded,
	"fake-load":             excluded,
	"fake-faults":           excluded,
	"server.json":           excluded,
	"gpupool.sock":          excluded,
	"backup.sock":           excluded,
	"restore-unfinished":    excluded,
	"run/1.1.0/spec":        excluded,
	"secrets/ann/.new-1":    excluded,
	// These attempts have not started according to the journal.
	"run/2.1.0/started": excluded,
	"output/3.1.0/any":  excluded,
	// Tasks' own files, engines' caches and the model request log are large, and not needed to recover.
	"run/1.1.0/work/log":      excluded,
	"models/home/cache":       excluded,
	"requests/requests.jsonl": excluded,
}

func TestArchiveContents(t *testing.T) {
	in := newInstallation(t)
	for name := range dataDirectory {
		writeFile(t, in.data, name, name)
	}
	must(t, os.Symlink("missing", filepath.Join(in.data, auditDir, "dangling")))
	must(t, os.Symlink(in.data, filepath.Join(in.data, auditDir, "directory")))
	for _, noLogs := range []bool{false, true} {
		source := in.source()
		source.NoLogs = noLogs
		staged := stage(t, source, t.TempDir())
		for name, p := range dataDirectory {
			want := p == included || p == includedWithLogs && !noLogs
			if got := readFile(staged.Dir, name) == name; got != want {
				t.Errorf("with NoLogs=%v, %s is backed up: %v, want %v", noLogs, name, got, want)
			}
		}
	}
}

// TestEveryEntryIsClassified searches the server's source for names that are joined to the data directory, so
// that a new file cannot be left out of backups by accident. It recognizes that directory by variable name.
func TestEveryEntryIsClassified(t *testing.T) {
	classified := map[string]bool{}
	for name := range dataDirectory {
		top, _, _ := strings.Cut(name, "/")
		classified[top] = true
	}
	var source strings.Builder
	for _, pattern := range []string{"../*.go", "../*/*.go", "../../../cmd/gpupool/*.go"} {
		files, _ := filepath.Glob(pattern)
		for _, file := range files {
			if !strings.HasSuffix(file, "_test.go") {
				source.WriteString(readFile("", file))
			}
		}
	}
	constants := map[string]string{}
	for _, m := range regexp.MustCompile(`(?m)^(?:const |\t)(\w+) += "([^"]+)"`).FindAllStringSubmatch(source.String(), -1) {
		constants[m[1]] = m[2]
	}
	entries := archivedEntries()
	joined := regexp.MustCompile(`(?:Join\([\w.]*\b[dD]ata(?:Dir)?, |DataPath\()(?:"([^"]+)"|(?:\w+\.)?(\w+))`)
	for _, m := range joined.FindAllStringSubmatch(source.String(), -1) {
		if name := cmp.Or(m[1], constants[m[2]]); name != "" && m[2] != "name" { // name is a loop variable.
			entries = append(entries, name)
		}
	}
	if !slices.Contains(entries, "nvidia") || !slices.Contains(entries, "server.json") {
		t.Fatalf("the search missed known entries, and found only %v", entries)
	}
	for _, name := range entries {
		if !classified[name] {
			t.Errorf("%s is in the data directory: decide whether to back it up, and add it to dataDirectory", name)
		}
	}
}
