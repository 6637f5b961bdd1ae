package work

import (
	"strconv"
	"strings"
)

// Streams configures the standard streams of a task's first member. The zero value means no input, with stdout and
// stderr merged.
type Streams struct {
	Stdin          bool     `json:"stdin,omitempty"` // forward the client's stdin
	SeparateStderr bool     `json:"split,omitempty"`
	Terminal       Terminal `json:"terminal,omitzero"` // allocate a terminal of this initial size

	// These redirect the output of every member. They are patterns; see OutputNames.
	OutputFile   string `json:"output_file,omitempty"`
	ErrorFile    string `json:"error_file,omitempty"`    // "" = standard error goes where standard output goes
	AppendOutput bool   `json:"append_output,omitempty"` // do not truncate the files, even on the first attempt
}

// Redirected reports whether any output goes to a file.
func (s Streams) Redirected() bool { return s.OutputFile != "" || s.ErrorFile != "" }

// ReadsClientInput reports whether the task reads input from a client, which a restart would lose.
func (s Streams) ReadsClientInput() bool { return s.Stdin || s.Terminal != Terminal{} }

// Terminal is the size of a terminal in characters. The zero value is none.
type Terminal struct {
	Cols uint16 `json:"cols"`
	Rows uint16 `json:"rows"`
}

// ParseTerminal reads COLUMNSxROWS; "" is none.
func ParseTerminal(text string) (t Terminal, err error) {
	if text == "" {
		return t, nil
	}
	cols, rows, _ := strings.Cut(text, "x")
	c, err1 := strconv.ParseUint(cols, 10, 16)
	r, err2 := strconv.ParseUint(rows, 10, 16)
	if err1 != nil || err2 != nil || c == 0 || r == 0 {
		return t, Invalidf("terminal %q is not understood: expected its columns and rows, such as 80x24", text)
	}
	return Terminal{uint16(c), uint16(r)}, nil
}
