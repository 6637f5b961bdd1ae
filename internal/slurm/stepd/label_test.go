package stepd

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"time"
)

// TestLabelWaitsForReader: the end of a task's output outlasts a reader that pauses for longer than drain's deadline.
func TestLabelWaitsForReader(t *testing.T) {
	t.Parallel()
	reader, to := io.Pipe()
	in, drain, err := (&labelWriter{to: to, label: "0: "}).pipe()
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		defer to.Close()
		fmt.Fprint(in, strings.Repeat("line\n", 10_000))
		drain()
	}()
	time.Sleep(1200 * time.Millisecond)
	if got, err := io.ReadAll(reader); err != nil || string(got) != strings.Repeat("0: line\n", 10_000) {
		t.Errorf("got %d of 80000 bytes, %v", len(got), err)
	}
}
