package proc

import (
	"slices"
	"strings"
	"sync"
)

// tailBytes is the capacity of a Tail.
const tailBytes = 4 << 10

// Tail keeps the last 4 KiB of a child process's output, for error messages. It is safe for concurrent use.
type Tail struct {
	mu   sync.Mutex
	data []byte
}

// Write implements io.Writer.
func (t *Tail) Write(b []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.data = append(t.data, b...)
	t.data = slices.Delete(t.data, 0, max(0, len(t.data)-tailBytes))
	return len(b), nil
}

// String returns the output as valid UTF-8, without surrounding white space.
func (t *Tail) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return strings.ToValidUTF8(strings.TrimSpace(string(t.data)), "?")
}
