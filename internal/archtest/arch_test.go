package archtest

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/tools/txtar"
)

// rules are all that is checked, by the name a faulty archive uses for it.
var rules = []struct {
	name  string
	check func(*tree) []violation
}{
	{"imports", checkImports},
	{"links", checkLinks},
	{"pure", checkPure},
	{"comment", checkComments},
	{"name", checkNames},
	{"init", checkInit},
	{"size", checkSize},
	{"owners", checkOwners},
	{"engine-state", checkEngineState},
	{"schedule-owners", checkScheduleOwners},
	{"state", checkStateAccess},
	{"phase", checkPhaseWriters},
	{"resolved", checkResolved},
}

// TestModule checks the module against every rule.
func TestModule(t *testing.T) {
	tr, err := parseTree(os.DirFS("../.."), hard)
	if err != nil {
		t.Fatal(err)
	}
	if !slices.ContainsFunc(tr.pkgs, func(p *pkg) bool { return p.path == "archtest" }) {
		t.Fatal("the tree does not contain archtest itself: is ../.. still the module's root?")
	}
	for _, r := range rules {
		t.Run(r.name, func(t *testing.T) {
			for _, v := range r.check(tr) {
				t.Error(v)
			}
		})
	}
	tr.limits = soft
	for _, v := range checkSize(tr) {
		t.Logf("soft limit: %s", v)
	}
}

// TestRulesDetectViolations runs every rule over each archive of faulty sources and wants exactly the violations it names.
func TestRulesDetectViolations(t *testing.T) {
	archives, err := filepath.Glob("testdata/*.txtar")
	if err != nil {
		t.Fatal(err)
	}
	triggered := map[string]bool{}
	for _, name := range archives {
		t.Run(strings.TrimSuffix(filepath.Base(name), ".txtar"), func(t *testing.T) {
			want, fsys := readArchive(t, name)
			tr, err := parseTree(fsys, limits{file: 40, function: 16})
			if err != nil {
				t.Fatal(err)
			}
			var got strings.Builder
			for _, r := range rules {
				for _, v := range r.check(tr) {
					fmt.Fprintf(&got, "[%s] %s\n", r.name, v)
					triggered[r.name] = true
				}
			}
			if diff := cmp.Diff(strings.Split(want, "\n"), strings.Split(got.String(), "\n")); diff != "" {
				t.Errorf("violations (-want +got):\n%s", diff)
			}
		})
	}
	for _, r := range rules {
		if !triggered[r.name] {
			t.Errorf("no archive in testdata shows that rule %s bites: add one", r.name)
		}
	}
}

// readArchive returns the archive's file "want" and all others as a file system.
func readArchive(t *testing.T, name string) (want string, fsys fs.FS) {
	t.Helper()
	archive, err := txtar.ParseFile(name)
	if err != nil {
		t.Fatal(err)
	}
	i := slices.IndexFunc(archive.Files, func(f txtar.File) bool { return f.Name == "want" })
	if i < 0 {
		t.Fatalf("%s has no file named want", name)
	}
	want = string(archive.Files[i].Data)
	archive.Files = slices.Delete(archive.Files, i, i+1)
	fsys, err = txtar.FS(archive)
	if err != nil {
		t.Fatal(err)
	}
	return want, fsys
}

// TestTable requires every folder that the table names to hold packages: a row for what is gone guards nothing.
func TestTable(t *testing.T) {
	tr, err := parseTree(os.DirFS("../.."), hard)
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range table {
		for _, folder := range append(strings.Fields(r.may), r.pkg) {
			if !slices.ContainsFunc(tr.pkgs, func(p *pkg) bool { return below(p.path, folder) }) {
				t.Errorf("the row of %s names %s, where no package is", r.pkg, folder)
			}
		}
	}
	var linked []string
	for _, p := range tr.pkgs {
		linked = append(linked, p.path)
		for _, f := range p.product() {
			for _, spec := range f.syntax.Imports {
				linked = append(linked, importPath(spec))
			}
		}
	}
	for _, r := range linkRules {
		for pattern := range strings.FieldsSeq(r.pkgs + " " + r.never) {
			if !slices.ContainsFunc(linked, func(name string) bool { return matches(pattern, name) }) {
				t.Errorf("the rule that %s names %s, where no package is", r.because, pattern)
			}
		}
	}
}
