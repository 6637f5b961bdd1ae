package archtest

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	link    = regexp.MustCompile(`\]\(([^)#:]*)(#[^)]*)?\)`)
	page    = regexp.MustCompile(`\bdocs/[a-z0-9/-]+\.md\b`)
	heading = regexp.MustCompile("(?m)^#+ (.*)$")
	dropped = regexp.MustCompile(`[^a-z0-9 _-]`)
)

// TestLinks checks that the targets of documentation links exist, including those in the code.
func TestLinks(t *testing.T) {
	root := os.DirFS("../..")
	anchors := func(file string) map[string]bool {
		b, err := fs.ReadFile(root, file)
		if err != nil {
			t.Fatal(err)
		}
		out := map[string]bool{"": true}
		for _, h := range heading.FindAllStringSubmatch(string(b), -1) {
			out["#"+strings.ReplaceAll(dropped.ReplaceAllString(strings.ToLower(h[1]), ""), " ", "-")] = true
		}
		return out
	}
	pages := 0
	err := fs.WalkDir(root, ".", func(file string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() && (d.Name() == ".git" || d.Name() == "node_modules" || file == "bin") {
			return fs.SkipDir
		}
		kind := path.Ext(file)
		if d.IsDir() || file == "CHANGELOG.md" || kind != ".md" && kind != ".go" && kind != ".yml" && kind != ".js" {
			return nil
		}
		b, err := fs.ReadFile(root, file)
		if err != nil {
			return err
		}
		for _, name := range page.FindAllString(string(b), -1) {
			if _, err := fs.Stat(root, name); err != nil && kind != ".md" {
				t.Errorf("%s names %s, which is not there", file, name)
			}
		}
		if kind != ".md" {
			return nil
		}
		pages++
		for _, m := range link.FindAllStringSubmatch(string(b), -1) {
			to := file
			if m[1] != "" {
				to = path.Join(path.Dir(file), m[1])
			}
			if _, err := fs.Stat(root, to); err != nil {
				t.Errorf("%s links to %s, which is not there", file, m[1])
			} else if path.Ext(to) == ".md" && !anchors(to)[m[2]] {
				t.Errorf("%s links to %s%s, and there is no such heading", file, m[1], m[2])
			}
		}
		return nil
	})
	if err != nil || pages < 10 {
		t.Errorf("%d pages were read: %v", pages, err)
	}
}

// TestMapNamesRealPaths requires that each file or package that ARCHITECTURE.md names is the end of a path that exists.
func TestMapNamesRealPaths(t *testing.T) {
	root := os.DirFS("../..")
	var paths []string
	for _, top := range []string{"client", "cmd", "internal", "test", "testdata"} {
		err := fs.WalkDir(root, top, func(name string, _ fs.DirEntry, err error) error {
			paths = append(paths, "/"+name)
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	text, err := fs.ReadFile(root, "ARCHITECTURE.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range regexp.MustCompile("`([a-z][a-z_/]*(?:\\.go)?)`").FindAllStringSubmatch(string(text), -1) {
		if !slices.ContainsFunc(paths, func(p string) bool { return strings.HasSuffix(p, "/"+m[1]) }) {
			t.Errorf("ARCHITECTURE.md names %s, which does not exist", m[1])
		}
	}
}
