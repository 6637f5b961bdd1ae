package protocol

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/secrets"
	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/runner/fence"
)

// Entry is how a program begins: as whom, where, with what. Unless beginDirectly can, a process between the shim and the
// program does all of it, so that each path is looked up with the rights that the program will
// have: root would find, and tell, what is hidden from its user, and may not enter folders on a
// file server that its user may.
type Entry struct {
	Command []string              `json:"command"`
	Dir     string                `json:"dir"`
	Dirs    []string              `json:"dirs,omitempty"` // that Dir must be in; empty: any
	Env     Environ               `json:"env"`
	Typed   bool                  `json:"typed,omitempty"` // by the user on this machine: programs such as sudo work as they do there
	User    *people.Person        `json:"user,omitempty"`  // nil: the shim's own
	Umask   *int                  `json:"umask,omitempty"`
	Limits  map[int]secrets.Limit `json:"limits,omitempty"`

	Batch BatchSetup `json:"batch,omitzero"` // only for the member's own program

	Cores       Cores `json:"cores,omitempty"`
	OOMScoreAdj int   `json:"oom_score_adj,omitempty"`

	Fence *fence.Group `json:"fence,omitempty"`
	// NoSysAdmin drops CAP_SYS_ADMIN, with which the driver would show root every MIG instance of its GPU.
	NoSysAdmin bool `json:"no_sys_admin,omitempty"`
}

// Environ is text of any encoding, which JSON would change.
type Environ []string

// MarshalJSON implements json.Marshaler.
func (e Environ) MarshalJSON() ([]byte, error) { return json.Marshal([]byte(strings.Join(e, "\x00"))) }

// UnmarshalJSON implements json.Unmarshaler.
func (e *Environ) UnmarshalJSON(b []byte) error {
	var all []byte
	err := json.Unmarshal(b, &all)
	*e = strings.Split(string(all), "\x00")
	return err
}

var ErrNoRoot = errors.New("root runs nothing on the machines of a cluster: submit it as another user, or give an --image")

// BatchSetup is the files that a program's process opens just before it executes the program. By then
// it is the task's user, in the task's directory, so it can open nothing that the program could not.
type BatchSetup struct {
	Output  string           `json:"output,omitempty"`
	Error   string           `json:"error,omitempty"`
	Append  bool             `json:"append,omitempty"`
	Gang    bool             `json:"gang,omitempty"`
	InArray bool             `json:"in_array,omitempty"`
	Names   work.OutputNames `json:"names,omitzero"`
	Scripts []work.Script    `json:"scripts,omitempty"`
}

func BatchSetupOf(s runner.Spec) BatchSetup {
	b := BatchSetup{Scripts: s.Scripts}
	if !s.Redirected() {
		return b
	}
	// A later attempt continues the output of the earlier ones.
	b.Output, b.Error, b.Append = s.OutputFile, s.ErrorFile, s.AppendOutput || s.ID.Epoch > 1
	b.Names = work.OutputNames{Task: work.TaskID(s.ID.Task), Array: work.TaskID(s.ID.Task), Member: s.ID.Member, Name: cmp.Or(s.Name, filepath.Base(s.Command[0])), User: s.Tenant, Host: s.Host}
	b.Gang = s.Members > 1
	if s.User != nil {
		b.Names.User = s.User.Name
	}
	for _, kv := range s.Env {
		name, value, _ := strings.Cut(kv, "=")
		switch n, _ := strconv.ParseUint(value, 10, 63); name {
		case "GPUPOOL_ARRAY_ID":
			b.Names.Array, b.InArray = work.TaskID(n), true
		case "GPUPOOL_ARRAY_INDEX":
			b.Names.Index = int(n)
		}
	}
	return b
}

// A folder can travel with a task, and what the task wrote there can be fetched. A process that has
// become the task's user unpacks and packs, so that nothing is read or written that the user could not.

// Words that make the shim's command such a process, with a carrier in JSON.
const (
	PackCommand   = "pack"
	UnpackCommand = "unpack"
)

// Transfer packs what was written in a folder since a time, or unpacks into it what is older.
type Transfer struct {
	Dir  string         `json:"dir"`
	User *people.Person `json:"user,omitempty"` // nil: who starts it
	Time time.Time      `json:"time"`
	Made time.Time      `json:"made,omitzero"` // the folder, with what was unpacked; zero: not known
}

func (c Transfer) Run(ctx context.Context, shim []string, word string, in io.Reader, out io.Writer) error {
	b, err := json.Marshal(c)
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, shim[0], append(slices.Clone(shim[1:]), word, string(b))...) //nolint:gosec // gpupool itself
	var said bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr = in, out, &said
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%w: %s", err, strings.TrimSpace(said.String()))
	}
	return nil
}
