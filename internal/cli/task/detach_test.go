package task

import (
	"io"
	"strings"
	"testing"
)

func TestDetachKeysAreForwardedInExec(t *testing.T) {
	const typed = "a\x10\x11b"
	if got, err := io.ReadAll(&detachReader{from: strings.NewReader(typed)}); err != nil || string(got) != typed {
		t.Errorf("forwarded %q, %v; want %q", got, err, typed)
	}
}
