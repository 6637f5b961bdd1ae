package workload

import (
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/input"
)

// Bounds that no real row passes; beyond them a number is a mistake, and sums of
// such numbers could overflow.
const (
	maxSeconds  = 50 * 365 * 86400 // of a time since the beginning of a trace, and of a duration
	maxUnixTime = 4e9              // the year 2096
	maxGPUs     = 100_000
	maxAmount   = 1 << 40 // MiB or thousandths of a core
)

// Table is a file of a trace.
type Table struct {
	*input.Table
	path     string
	warnings []string
}

// OpenFile opens a file of a trace.
func OpenFile(path string) (io.ReadCloser, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("the trace cannot be read: %w", err)
	}
	return f, nil
}

// NewTable reads the header of a table.
func NewTable(path string, r io.Reader) (*Table, error) {
	return newTable(path, r, input.TableOptions{})
}

func newTable(path string, r io.Reader, o input.TableOptions) (*Table, error) {
	t, err := input.NewTable(path, r, o)
	if err != nil {
		return nil, err
	}
	return &Table{Table: t, path: path}, nil
}

// need refuses a table that lacks a required column, or seems to misspell an optional one. Any other
// column is ignored with a warning.
func (t *Table) need(required []string, optional ...string) error {
	if err := t.Need(required...); err != nil {
		return err
	}
	all := slices.Concat(required, optional)
	absent, others := slices.DeleteFunc(slices.Clone(optional), t.Has), t.Others(all...)
	for _, name := range others {
		if meant := input.Closest(name, absent); meant != "" {
			return t.HeaderError("column %q is not known: did you mean %s?", name, meant)
		}
	}
	if len(others) > 0 {
		t.warnings = append(t.warnings, fmt.Sprintf("Columns not used: %s. This format has %s.", strings.Join(others, ", "), strings.Join(all, ", ")))
	}
	return nil
}

// seconds reads a required time or duration: seconds, or a duration such as 2h or 1:30:00.
func (t *Table) seconds(column string) (time.Duration, error) {
	f, present, err := t.Quantity(column, maxSeconds, input.Seconds)
	if err != nil {
		if d, bad := work.ParseDuration(t.Text(column)); bad == nil && d >= 0 && d <= maxSeconds*time.Second {
			return d, nil
		}
	} else if !present {
		err = t.Bad("%s: expected seconds, got nothing", column)
	}
	return time.Duration(math.Round(f * float64(time.Second))), err
}

// instant reads a time of submission: seconds since any fixed moment, such as 1970, or a date.
func (t *Table) instant(column string) (time.Duration, error) {
	d, err := t.seconds(column)
	if err == nil {
		return d, nil
	}
	if f, _, bad := t.Number(column, maxUnixTime); bad == nil && f > 0 {
		return time.Duration(math.Round(f * float64(time.Second))), nil
	}
	if at, bad := t.Time(column); bad == nil && strings.Contains(t.Text(column), ":") && at.Unix() > 0 && at.Unix() <= maxUnixTime {
		return time.Duration(at.UnixNano()), nil
	}
	return 0, err
}
