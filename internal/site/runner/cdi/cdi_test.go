package cdi

import (
	"encoding/json"
	"os"
	"path/filepath"
	"reflect"
	"testing"
)

// A spec round-trips, has mode 0600, and leaves no temporary file.
func TestWrite(t *testing.T) {
	path := filepath.Join(t.TempDir(), "cdi", "gpupool-1.json")
	s := Spec{Version: Version, Kind: "gpupool.dev/slice", Devices: []Device{{Name: "1", Edits: Edits{
		Env: []string{"KEY=two\nlines \"quoted\""}, Nodes: []Node{{Path: "/dev/nvidia0"}, {Path: "/dev/nvidiactl", Host: "/tmp/root/dev/nvidiactl"}},
		Mounts: []Mount{{Host: "/run/mps", Path: "/run/mps", Options: []string{"rbind"}}},
	}}}}
	if err := s.Write(path); err != nil {
		t.Fatal(err)
	}
	var got Spec
	b, _ := os.ReadFile(path)
	if err := json.Unmarshal(b, &got); err != nil || !reflect.DeepEqual(got, s) {
		t.Errorf("read %+v, %v", got, err)
	}
	info, err := os.Stat(path)
	if err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("mode %v, %v", info.Mode(), err)
	}
	if left, err := os.ReadDir(filepath.Dir(path)); err != nil || len(left) != 1 {
		t.Errorf("the directory holds %v, %v", left, err)
	}
}
