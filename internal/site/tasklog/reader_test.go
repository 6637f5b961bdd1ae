package tasklog

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

// TestTail: the last lines are those of the files taken together, wherever they are cut.
func TestTail(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	for range 300 {
		text := make([]byte, random.IntN(200))
		for i := range text {
			text[i] = "ab\n"[random.IntN(3)]
		}
		if random.IntN(3) == 0 { // lines longer than what is read at once
			text = bytes.ReplaceAll(text, []byte("ab"), bytes.Repeat([]byte("x"), 30<<10))
		}
		dir, rest := t.TempDir(), text
		var parts []segment
		for i := range 3 {
			n := len(rest)
			if i < 2 {
				n = random.IntN(len(rest) + 1)
			}
			parts = append(parts, segment{path: filepath.Join(dir, fmt.Sprint(i)), begin: int64(len(text) - len(rest))})
			if err := os.WriteFile(parts[i].path, rest[:n], 0o600); err != nil {
				t.Fatal(err)
			}
			rest = rest[n:]
		}
		parts = append([]segment{{path: filepath.Join(dir, "dropped")}}, parts...)
		for _, n := range []int{1, 2, 5, 1000} {
			lines := strings.SplitAfter(string(text), "\n")
			if lines[len(lines)-1] == "" {
				lines = lines[:len(lines)-1]
			}
			want := strings.Join(lines[max(0, len(lines)-n):], "")
			if at, err := tail(parts, n); err != nil || string(text[at:]) != want {
				t.Fatalf("the last %d lines of %q begin at %d, %v, want %q", n, text, at, err, want)
			}
		}
	}
}

// TestTailMemory: the last lines of a long log take no more memory than those of a short one.
func TestTailMemory(t *testing.T) {
	name := filepath.Join(t.TempDir(), "log")
	if err := os.WriteFile(name, bytes.Repeat([]byte("a line of a program that says much\n"), 1<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	if _, err := tail([]segment{{path: name}}, 5); err != nil {
		t.Fatal(err)
	}
	runtime.ReadMemStats(&after)
	if took := after.TotalAlloc - before.TotalAlloc; took > 1<<20 {
		t.Errorf("5 lines of a log of 35 MiB took %d KiB of memory", took>>10)
	}
}
