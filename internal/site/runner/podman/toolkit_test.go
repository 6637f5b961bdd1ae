package podman

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/runner/cdi"
)

// generated is the shape of what nvidia-ctk cdi generate writes, shortened.
const generated = `---
cdiVersion: 0.5.0
kind: nvidia.com/gpu
devices:
- name: "0"
  containerEdits:
    deviceNodes:
    - path: /dev/nvidia0
- name: all
  containerEdits:
    deviceNodes:
    - path: /dev/nvidia0
containerEdits:
  env:
  - NVIDIA_VISIBLE_DEVICES=void
  - NVIDIA_CTK_LIBCUDA_DIR=/usr/lib/x86_64-linux-gnu
  deviceNodes:
  - path: /dev/nvidiactl
  hooks:
  - hookName: createContainer
    path: /usr/bin/nvidia-cdi-hook
    args: [nvidia-cdi-hook, update-ldcache, --folder, /usr/lib/x86_64-linux-gnu]
  mounts:
  - hostPath: /usr/lib/x86_64-linux-gnu/libcuda.so.580.105.08
    containerPath: /usr/lib/x86_64-linux-gnu/libcuda.so.580.105.08
    options: [ro, nosuid, nodev, rbind, rprivate]
`

func file(t testing.TB, text string) string {
	path := filepath.Join(t.TempDir(), "nvidia.yaml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// The toolkit's libraries and hooks are used, but not its device nodes or NVIDIA_VISIBLE_DEVICES.
func TestToolkit(t *testing.T) {
	e, err := toolkitEdits(file(t, generated))
	if err != nil {
		t.Fatal(err)
	}
	if len(e.Nodes) > 0 || len(e.Mounts) != 1 || len(e.Hooks) != 1 || len(e.Hooks[0].Args) != 4 || !reflect.DeepEqual(e.Env, []string{"NVIDIA_CTK_LIBCUDA_DIR=/usr/lib/x86_64-linux-gnu"}) {
		t.Errorf("taken over: %+v", e)
	}
	if e, err := toolkitEdits(filepath.Join(t.TempDir(), "none")); err != nil || !reflect.DeepEqual(e, cdi.Edits{}) {
		t.Errorf("without a file: %+v, %v", e, err)
	}
	if _, err := toolkitEdits(file(t, "kind: [")); err == nil || !strings.Contains(err.Error(), "not readable") {
		t.Errorf("a damaged file: %v", err)
	}
}

// FuzzRead: no file makes the reader panic, and what it reads can be written again.
func FuzzRead(f *testing.F) {
	f.Add(generated)
	f.Add(`{"cdiVersion":"0.5.0","kind":"a/b","devices":[{"name":"x","containerEdits":{"env":["A=B"]}}]}`)
	f.Add("devices: {}\n")
	f.Add("containerEdits: {hooks: [{timeout: 1}]}\n")
	f.Fuzz(func(t *testing.T, text string) {
		s, err := readSpec(file(t, text))
		if err != nil {
			return
		}
		path := filepath.Join(t.TempDir(), "again.json")
		if err := s.Write(path); err != nil {
			t.Fatal(err)
		}
	})
}

// Toolkit 1.18 writes its spec to /var/run/cdi, which wins over one that an older
// toolkit left in /etc/cdi.
func TestFindToolkit(t *testing.T) {
	root := t.TempDir()
	if edits, err := toolkitEdits(findToolkit(root)); err != nil || len(edits.Mounts) > 0 {
		t.Errorf("without a spec: got %+v, %v", edits, err)
	}
	for _, dir := range []string{"/etc/cdi", "/var/run/cdi"} {
		spec := cdi.Spec{Version: cdi.Version, Kind: "nvidia.com/gpu", Edits: cdi.Edits{Mounts: []cdi.Mount{{Host: dir, Path: "/usr/lib/libcuda.so.1"}}}}
		if err := os.MkdirAll(root+dir, 0o700); err != nil {
			t.Fatal(err)
		}
		if err := spec.Write(filepath.Join(root, dir, "nvidia.yaml")); err != nil {
			t.Fatal(err)
		}
		if edits, err := toolkitEdits(findToolkit(root)); err != nil || len(edits.Mounts) != 1 || edits.Mounts[0].Host != dir {
			t.Errorf("with a spec in %s: got %+v, %v", dir, edits, err)
		}
	}
}
