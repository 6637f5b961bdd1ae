package shim

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/secrets"
	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// TestDirectStart: a program that is forked from the shim gets all its settings, and the shim keeps its own.
func TestDirectStart(t *testing.T) {
	var files unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &files); err != nil {
		t.Fatal(err)
	}
	var allowed unix.CPUSet
	if err := unix.SchedGetaffinity(0, &allowed); err != nil {
		t.Fatal(err)
	}
	core := 0
	for !allowed.IsSet(core) {
		core++
	}
	e := entry{
		Command: []string{"sh", "-c", `echo $(pwd) $(ulimit -n) $(umask) $(cat /proc/self/oom_score_adj) $(nproc) $(id -u) $(id -G) $(grep NoNewPrivs /proc/self/status)`},
		Dir:     "/usr", Env: protocol.Environ{"PATH=/missing:/usr/bin:/bin"}, Umask: new(0o027), OOMScoreAdj: protocol.MaxOOMScoreAdj, Cores: protocol.Cores{core},
		Limits: map[int]secrets.Limit{unix.RLIMIT_NOFILE: {Soft: 999, Hard: files.Max}},
	}
	want := "/usr 999 0027 1000 1 "
	if os.Getuid() == 0 {
		e.User = &people.Person{}
		e.User.UID, e.User.GID, e.User.Groups = 65534, 65533, []uint32{65532}
		want += "65534 65533 65532 NoNewPrivs: 1"
	}
	ownScore, _ := os.ReadFile("/proc/self/oom_score_adj")
	output, err := os.Create(filepath.Join(t.TempDir(), "output"))
	if err != nil {
		t.Fatal(err)
	}
	defer output.Close()
	cmd := &exec.Cmd{Stdout: output, SysProcAttr: sysProcAttr(nil)}
	if !e.launchDirectly(cmd) {
		t.Fatal("a plain program was not started")
	}
	if _, err := cmd.Process.Wait(); err != nil {
		t.Fatal(err)
	}
	if got, _ := os.ReadFile(output.Name()); !strings.HasPrefix(string(got), want) {
		t.Errorf("the program says %q, want %q", got, want)
	}
	var after unix.Rlimit
	score, _ := os.ReadFile("/proc/self/oom_score_adj")
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &after); err != nil || after != files || string(score) != string(ownScore) {
		t.Errorf("the shim is left with %v files and the score %s: %v", after, score, err)
	}
}

// TestDirectStartDeclines: what only the program's own user can judge, or the shim cannot take on, is left to the
// process between.
func TestDirectStartDeclines(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "private"), []byte("#!/bin/sh\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "dos"), []byte("#!/usr/bin/env sh\r\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink("loop", filepath.Join(dir, "loop")); err != nil {
		t.Fatal(err)
	}
	for name, change := range map[string]func(*entry){
		"a missing program":               func(e *entry) { e.Command[0] = "missing" },
		"an unreadable directory in PATH": func(e *entry) { e.Env = protocol.Environ{"PATH=" + dir + "/loop:/usr/bin:/bin"} },
		"a script with DOS line breaks":   func(e *entry) { e.Command[0] = dir + "/dos" },
		"a restricted directory":          func(e *entry) { e.Dirs = []string{"/usr"} },
		"an output file":                  func(e *entry) { e.Batch.Output = "out" },
		"a limit on memory":               func(e *entry) { e.Limits = map[int]secrets.Limit{unix.RLIMIT_AS: {Soft: 1 << 30, Hard: 1 << 30}} },
		"a program of another user": func(e *entry) {
			e.Command[0], e.User = dir+"/private", &people.Person{}
			e.User.UID, e.User.GID = uint32(os.Getuid())+1, 65534
		},
	} {
		e := entry{Command: []string{"true"}, Dir: "/", Env: protocol.Environ{"PATH=/usr/bin:/bin"}}
		if change(&e); e.launchDirectly(&exec.Cmd{SysProcAttr: &syscall.SysProcAttr{}}) {
			t.Errorf("%s: it was started", name)
		}
	}
}
