package nvidia

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/fsutil"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// state is how far a part has come.
type state string

const (
	making   state = "making"   // written before the first step
	standing state = "standing" // written after the last one
	freeing  state = "freeing"  // written before the first step back
)

// record is a part as it is kept in a file. Together with what NVML shows it says what
// is to be done after a crash.
type record struct {
	Owner  work.Owner `json:"owner"`
	Tenant string     `json:"tenant"`
	Host   string     `json:"host"`
	Boot   string     `json:"boot"` // of the machine, when it was made: no instance outlives it
	State  state      `json:"state"`
	Why    string     `json:"why,omitempty"` // what is unclear about it: only Free may go on
	Slices []piece    `json:"slices"`
	Turns  bool       `json:"turns,omitempty"` // its shares are time slices, and not by MPS
	User   *work.User `json:"user,omitempty"`  // who may open its GPUs where they are locked; nil = root alone
	// Before is which instances stood on each GPU before the first step: one that stands
	// at a place of this part and is not among them was made for it.
	Before map[string][]int `json:"before,omitempty"`
}

// piece is one slice, and the instance that it became.
type piece struct {
	driver.Slice
	ProfileID int    `json:"profile_id,omitempty"`
	Size      int    `json:"size,omitempty"`
	Made      bool   `json:"made,omitempty"` // the ids below are known
	GI        int    `json:"gi,omitempty"`
	CI        int    `json:"ci,omitempty"`
	UUID      string `json:"uuid,omitempty"`
	Whole     bool   `json:"whole,omitempty"`    // a whole GPU was asked for, and this is its largest instance
	Borrowed  bool   `json:"borrowed,omitempty"` // the instance is of a static layout, and outlives the part
}

// asked returns the slice as the caller asked for it.
func (p piece) asked() driver.Slice {
	s := p.Slice
	if p.Whole {
		s.Mode, s.Profile, s.Start = gpu.ModeWhole, "", 0
	}
	return s
}

func (p piece) mig() bool { return p.Mode == gpu.ModeMIG }

// devices lists what a program knows the slices by.
func (r *record) devices() []string {
	out := make([]string, len(r.Slices))
	for i, p := range r.Slices {
		out[i] = p.GPUID
		if p.mig() {
			out[i] = p.UUID
		}
	}
	return out
}

// on lists the GPUs of a record, each once, in order of their slices.
func (r *record) on() (out []string) {
	for _, p := range r.Slices {
		if !slices.Contains(out, p.GPUID) {
			out = append(out, p.GPUID)
		}
	}
	return out
}

func (r *record) anyMIG() bool { return slices.ContainsFunc(r.Slices, piece.mig) }

// prepareDir creates the driver's directory, and cleans up after a crash.
func prepareDir(dir string) error {
	if err := os.MkdirAll(filepath.Join(dir, "parts"), 0o700); err != nil {
		return fmt.Errorf("cannot create the NVIDIA driver's directory: %w", err)
	}
	return errors.Join(sweep(dir), sweep(filepath.Join(dir, "parts")))
}

func recordFile(dir string, o work.Owner) string {
	return filepath.Join(dir, "parts", o.String()+".json")
}

// sweep removes what a crash left before its rename, unless another server is writing there.
func sweep(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer d.Close()
	if alone := syscall.Flock(int(d.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) == nil; !alone {
		return nil
	}
	names, err := filepath.Glob(filepath.Join(dir, ".*.json-*"))
	for _, name := range names {
		err = errors.Join(err, os.Remove(name))
	}
	return err
}

// readRecords reads all records. A file that cannot be read stops everything: what it
// stands for would be taken for someone else's.
func readRecords(dir string) (map[work.Owner]*record, error) {
	names, err := filepath.Glob(filepath.Join(dir, "parts", "*.json"))
	if err != nil {
		return nil, err
	}
	out := map[work.Owner]*record{}
	for _, name := range names {
		r := &record{}
		if err := getFile(name, r); err != nil {
			return nil, fmt.Errorf("%w; it records the slices of a task: repair it, or remove it once nvidia-smi shows that they are gone", err)
		}
		out[r.Owner] = r
	}
	return out, nil
}

func getFile(name string, v any) error {
	b, err := os.ReadFile(name)
	if err == nil {
		err = json.Unmarshal(b, v)
	}
	if err != nil {
		return fmt.Errorf("cannot read %s: %w", name, err)
	}
	return nil
}

func putFile(name string, v any) error {
	b, err := json.MarshalIndent(v, "", " ")
	if err != nil {
		return err
	}
	dir, err := os.Open(filepath.Dir(name))
	if err != nil {
		return err
	}
	defer dir.Close()
	syscall.Flock(int(dir.Fd()), syscall.LOCK_SH) //nolint:errcheck // where there are no locks, nobody sweeps
	return fsutil.WriteFile(name, append(b, '\n'), 0o600)
}

func (r *record) clone() *record {
	c := *r
	c.Slices = slices.Clone(r.Slices)
	return &c
}
