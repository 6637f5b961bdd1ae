package serverproc

import (
	"context"
	"errors"
	"os"
	"strings"
	"syscall"
	"testing"
)

func neverReady(context.Context) bool { return false }

func wantExited(t *testing.T, s *Server) {
	t.Helper()
	if err := s.Process.Signal(syscall.Signal(0)); !errors.Is(err, os.ErrProcessDone) {
		t.Errorf("signalling the server returned %v, want %v", err, os.ErrProcessDone)
	}
}

func TestRestart(t *testing.T) {
	s := &Server{Program: "sh", Dir: t.TempDir()}
	for _, word := range []string{"first", "second"} {
		s.Env = []string{"WORD=" + word}
		ready := func(context.Context) bool { return string(s.Output()) == word+"\n" }
		if err := s.Start(t.Context(), ready, "-c", "echo $WORD; exec sleep 600"); err != nil {
			t.Fatal(err)
		}
		s.Stop()
		wantExited(t, s)
	}
}

func TestEarlyExitReportsOutput(t *testing.T) {
	s := &Server{Program: "sh", Dir: t.TempDir()}
	err := s.Start(t.Context(), neverReady, "-c", "echo bad flag >&2")
	if err == nil || !strings.Contains(err.Error(), "bad flag") || errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want only the server's output", err)
	}
}

func TestCancelledStartLeavesNoProcess(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	s := &Server{Program: "sleep", Dir: t.TempDir()}
	if err := s.Start(ctx, neverReady, "600"); !errors.Is(err, context.Canceled) {
		t.Fatalf("got %v, want %v", err, context.Canceled)
	}
	wantExited(t, s)
}
