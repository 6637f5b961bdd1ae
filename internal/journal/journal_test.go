package journal

import (
	"errors"
	"fmt"
	"io"
	"testing"
)

func TestCodeOf(t *testing.T) {
	err := fmt.Errorf("start: %w", Wrapf(io.EOF, ErrCorrupt, "record %d is truncated", 7))
	if CodeOf(err) != ErrCorrupt || !errors.Is(err, io.EOF) || err.Error() != "start: record 7 is truncated" {
		t.Errorf("got %q with code %q", err, CodeOf(err))
	}
	if got := CodeOf(io.EOF); got != "" {
		t.Errorf("a foreign error has code %q", got)
	}
}
