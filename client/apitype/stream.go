package apitype

import "fmt"

// These are the channels of the attach and exec WebSockets, numbered as in Kubernetes. Each message is
// binary, and its first byte is the channel.
const (
	StreamIn     = 0   // the program's standard input
	StreamOut    = 1   // its standard output, or the output of its terminal
	StreamErr    = 2   // its standard error
	StreamNote   = 3   // a control message (Note) in JSON
	StreamResize = 4   // the terminal's new Size, in JSON
	StreamClose  = 255 // closes the channel in the next byte, which is StreamIn
)

// StreamLimit is the maximum payload of one message, in bytes.
const StreamLimit = 64 << 10

// Note is a control message from the server on the [StreamNote] channel. It carries the output position ([Place]) and
// the input acknowledgement ([Taken]) that a client needs to resume after a reconnect, or the result of an exec
// command.
type Note struct {
	From *Place `json:"from,omitempty"`  // the position of the output that follows
	In   *Taken `json:"in,omitempty"`    // how much input the program has read
	Exit *Exit  `json:"exit,omitempty"`  // the exit status of an exec command
	Why  string `json:"error,omitempty"` // why that command could not start; Exit then has a shell's code for it
	Lost bool   `json:"lost,omitempty"`  // output that was due could not be delivered
	// Merged follows an attempt's output. Its standard output may have standard error mixed in, and LF for CRLF.
	Merged bool `json:"merged,omitempty"`
	// InputCut follows all output. A broken connection closed the program's input, which it took for the end of that.
	InputCut bool `json:"input_cut,omitempty"`
}

// Place is a position in a task's output, at which a client can resume after a reconnect.
type Place struct {
	Epoch uint32 `json:"epoch"` // identifies the attempt
	At    int64  `json:"at"`    // offset in bytes
}

// Taken acknowledges input. After a reconnect, the client resumes sending at At.
type Taken struct {
	At       int64 `json:"at"`                 // offset in bytes
	Terminal bool  `json:"terminal,omitempty"` // the program has a terminal, whose input is not counted
	Ended    bool  `json:"ended,omitempty"`    // the program accepts no more input
}

// Size is the size of a terminal, in characters.
type Size struct {
	Cols uint16 `json:"cols"`
	Rows uint16 `json:"rows"`
}

// String returns the size as COLUMNSxROWS, the format of [TaskSpec.Terminal].
func (s Size) String() string { return fmt.Sprintf("%dx%d", s.Cols, s.Rows) }

// Exec is a command to run in a task's environment. It is the first message on the exec WebSocket, as
// JSON text.
type Exec struct {
	Command []string `json:"command"`
	Env     []string `json:"env,omitempty"`      // KEY=VALUE, added to the task's environment
	Size    *Size    `json:"terminal,omitempty"` // if set, the command gets a terminal of this size
}

// Signal is the request to send a signal to a task's processes.
type Signal struct {
	Signal string `json:"signal" enum:"TERM,INT,HUP,USR1,USR2" doc:"Signal to send"`
}
