package format

import (
	"bufio"
	"errors"
	"strings"
	"testing"

	"github.com/creack/pty"
)

func TestCSVPrintsNoEscapesOnATerminal(t *testing.T) {
	type request struct {
		Model string `json:"model"`
	}
	records := func(yield func(request, error) bool) { yield(request{"a\x1b[2Jz"}, nil) }
	screen, terminal, err := pty.Open()
	if err != nil {
		t.Fatal(err)
	}
	defer screen.Close()
	defer terminal.Close()
	var file strings.Builder
	if err := errors.Join(CSV(terminal, records, "model"), CSV(&file, records, "model")); err != nil {
		t.Fatal(err)
	}
	shown, err := bufio.NewReader(screen).ReadString('z')
	if err != nil || shown != "model\r\na [2Jz" || file.String() != "model\na\x1b[2Jz\n" {
		t.Errorf("the terminal shows %q, and the file has %q: %v", shown, file.String(), err)
	}
}
