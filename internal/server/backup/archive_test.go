package backup

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"os"
	"path/filepath"
	"testing"
)

// FuzzUnpack checks that no entry name can write outside the directory, or a file that no backup has.
func FuzzUnpack(f *testing.F) {
	for _, name := range []string{"secrets/a/KEY", "../outside", "/outside", "secrets/../../outside", "nvidia/records"} {
		f.Add(name, byte(tar.TypeReg))
	}
	f.Add("secrets", byte(tar.TypeSymlink))
	f.Fuzz(func(t *testing.T, name string, kind byte) {
		var archive bytes.Buffer
		zipped := gzip.NewWriter(&archive)
		w := writer{tar: tar.NewWriter(zipped)}
		_ = w.addBytes(manifestName, []byte(`{"format":1}`))
		if w.tar.WriteHeader(&tar.Header{Name: name, Typeflag: kind, Linkname: "..", Mode: 0o4777}) != nil {
			return
		}
		_, _ = w.tar.Close(), zipped.Close()
		parent := t.TempDir()
		dir := filepath.Join(parent, "staged")
		_, err := unpack(&archive, dir)
		if around, _ := filepath.Glob(parent + "/*"); len(around) > 1 || len(around) == 1 && around[0] != dir {
			t.Fatalf("%q was written outside: %v", name, around)
		}
		if info, missing := os.Lstat(filepath.Join(dir, name)); err == nil && (missing != nil || info.Mode() != 0o600) {
			t.Errorf("%q was accepted, and is %v, %v", name, info, missing)
		}
		if name == "secrets/a/KEY" && kind == tar.TypeReg && err != nil {
			t.Error(err)
		}
	})
}
