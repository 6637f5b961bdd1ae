package fake

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// WithFaultFile wraps a driver so that a text file injects faults, for demos and tests. Each line applies for as
// long as it is in the file:
//
//	carve               allocating GPU slices (CreateSlices) fails
//	free                releasing them (Free) fails
//	lose GPU-ID         the GPU is lost; it comes back without its allocations
//	cordon GPU-ID WHY   the GPU is cordoned
//	drain GPU-ID WHY    the GPU is drained for a reset
//	xid GPU-ID CODE     one application fault, dated at the file's modification time
//	mps                 GPUs are shared by MPS instead of time-slicing
//
// The file is optional, and is read before each call. onError is not called twice in a row for the same error.
func WithFaultFile(d *Driver, path string, onError func(error)) driver.Driver {
	return &faultFileDriver{Driver: d, path: path, onError: onError}
}

type faultFileDriver struct {
	*Driver
	path      string
	onError   func(error)
	mu        sync.Mutex
	applied   faultConfig // the file as it was last read
	lastError string
}

// faultConfig is a parsed fault file.
type faultConfig struct {
	failCreateSlices, failFree bool
	sharing                    string
	lose                       []string
	verdicts                   []driver.Verdict
	xids                       []xidLine
}

// xidLine is a parsed "xid GPU-ID CODE" line.
type xidLine struct {
	id   string
	code int
}

// reload reads the fault file, applies its changes since the last read to the driver, and returns its content.
func (f *faultFileDriver) reload() (config faultConfig) {
	f.mu.Lock()
	defer f.mu.Unlock()
	var modTime time.Time
	file, err := os.Open(f.path)
	if err == nil {
		defer file.Close()
		if info, e := file.Stat(); e == nil {
			modTime = info.ModTime()
		}
		config, err = f.parse(file)
	}
	switch {
	case err == nil || os.IsNotExist(err):
		f.lastError = ""
	case err.Error() != f.lastError:
		f.lastError = err.Error()
		f.onError(fmt.Errorf("%s: %w", f.path, err))
	}

	for _, id := range f.applied.lose {
		if !slices.Contains(config.lose, id) {
			f.LoseGPU(id, "") // An empty reason brings the GPU back.
		}
	}
	for _, id := range config.lose {
		if !slices.Contains(f.applied.lose, id) {
			f.LoseGPU(id, "lost, as the file "+f.path+" says")
		}
	}
	f.applyHealth(config, modTime)
	f.applied = config
	return config
}

// applyHealth applies the file's verdicts (cordon and drain), new XIDs and sharing mode.
func (f *faultFileDriver) applyHealth(config faultConfig, modTime time.Time) {
	for _, v := range f.applied.verdicts {
		f.SetVerdict(driver.Verdict{GPUID: v.GPUID}) // A verdict without an action clears the previous one.
	}
	for _, v := range config.verdicts {
		f.SetVerdict(v)
	}

	// Inject only the XID lines that are new. Each old line matches one current line, so a duplicate is a new fault.
	known := slices.Clone(f.applied.xids)
	for _, x := range config.xids {
		if i := slices.Index(known, x); i >= 0 {
			known = slices.Delete(known, i, i+1)
			continue
		}
		f.Fault(driver.Fault{
			GPUID:       x.id,
			At:          modTime,
			Code:        fmt.Sprint("XID ", x.code),
			Description: describeXID(x.code),
			Owner:       f.soleOwner(x.id),
		})
	}

	f.SetSharing(config.sharing)
}

// describeXID describes the most common application XIDs.
func describeXID(code int) string {
	known := map[int]string{
		13: "graphics engine exception",
		31: "GPU memory page fault",
		43: "GPU stopped processing",
		94: "contained ECC error",
	}
	return cmp.Or(known[code], "injected by the fault file")
}

// soleOwner returns the owner of a GPU's slices, or the zero Owner unless there is exactly one.
func (f *faultFileDriver) soleOwner(id string) (o work.Owner) {
	f.Driver.mu.Lock()
	defer f.Driver.mu.Unlock()
	for i, u := range f.hw.boards[id].held {
		if i > 0 && u.owner != o {
			return work.Owner{}
		}
		o = u.owner
	}
	return o
}

func (f *faultFileDriver) parse(r io.Reader) (config faultConfig, err error) {
	lines := bufio.NewScanner(r)
	for n := 1; lines.Scan(); n++ {
		text, _, _ := strings.Cut(lines.Text(), "#")
		switch words := strings.Fields(text); {
		case len(words) == 0: // a blank line or a comment
		case len(words) == 1 && words[0] == "carve":
			config.failCreateSlices = true
		case len(words) == 1 && words[0] == "free":
			config.failFree = true
		case len(words) == 2 && words[0] == "lose" && f.hasGPU(words[1]):
			config.lose = append(config.lose, words[1])
		case len(words) == 1 && words[0] == "mps":
			config.sharing = gpu.SharingMPS
		case len(words) >= 2 && (words[0] == "cordon" || words[0] == "drain") && f.hasGPU(words[1]):
			config.verdicts = append(config.verdicts, f.parseVerdict(words))
		case len(words) == 3 && words[0] == "xid" && f.hasGPU(words[1]) && isPositiveInt(words[2]):
			code, _ := strconv.Atoi(words[2])
			config.xids = append(config.xids, xidLine{words[1], code})
		default:
			err = fmt.Errorf("line %d: expected carve, free, mps, lose GPU-ID, cordon GPU-ID WHY, "+
				"drain GPU-ID WHY or xid GPU-ID CODE with the id of a GPU, got %q", n, text)
		}
	}
	return config, cmp.Or(err, lines.Err())
}

// parseVerdict parses the words of a cordon or drain line.
func (f *faultFileDriver) parseVerdict(words []string) driver.Verdict {
	v := driver.Verdict{GPUID: words[1], Action: gpu.Verdict(words[0]), Reason: strings.Join(words[2:], " ")}
	if v.Reason == "" {
		v.Reason = "as the file " + f.path + " says"
	}
	if v.Action == gpu.VerdictDrain {
		v.Remedy = "nvidia-smi --gpu-reset -i " + v.GPUID
	}
	return v
}

func isPositiveInt(s string) bool {
	n, err := strconv.Atoi(s)
	return err == nil && n > 0
}

func (f *faultFileDriver) hasGPU(id string) bool {
	f.Driver.mu.Lock()
	defer f.Driver.mu.Unlock()
	return f.hw.boards[id] != nil
}

func (f *faultFileDriver) injectedError(what string) error {
	return &driver.Error{Code: driver.ErrHardware, Msg: "no slices can be " + what + ", as the file " + f.path + " says"}
}

// Observe implements driver.Driver.
func (f *faultFileDriver) Observe(ctx context.Context) (driver.Inventory, error) {
	f.reload()
	return f.Driver.Observe(ctx)
}

// CreateSlices implements driver.Driver.
func (f *faultFileDriver) CreateSlices(ctx context.Context, p driver.Part) ([]string, error) {
	if f.reload().failCreateSlices {
		return nil, f.injectedError("made")
	}
	return f.Driver.CreateSlices(ctx, p)
}

// Free implements driver.Driver.
func (f *faultFileDriver) Free(ctx context.Context, host string, o work.Owner) error {
	if f.reload().failFree {
		return f.injectedError("freed")
	}
	return f.Driver.Free(ctx, host, o)
}
