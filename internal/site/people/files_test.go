package people

import (
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

func TestBlockingDir(t *testing.T) {
	hosttest.RequireRoot(t, "act as other users")
	dir, _ := filepath.EvalSymlinks(t.TempDir())
	cmd := exec.CommandContext(t.Context(), "sh", "-ec", `chmod 755 . ..; umask 022; mkdir -p 'a b/in' open team/in; chmod 700 'a b'
		chgrp 7 team; chmod 710 team; ln -s '../a b/in' open/link; ln -s "$PWD/open/link" absolute; ln -s loop loop; ln -s none dangling`)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	private := dir + "/a b"
	for path, want := range map[string]string{
		"a b/in": private, "a b/none/deep": private, "open/link": private, "absolute/x": private,
		"a b": "", "open": "", "open/none": "", "team/in": "", "loop": "", "dangling": "",
	} {
		if got := BlockingDir(work.User{UID: 2002, GID: 2002, Groups: []uint32{7}}, dir+"/"+path); got != want {
			t.Errorf("%s: got %q, want %q", path, got, want)
		}
	}
}
