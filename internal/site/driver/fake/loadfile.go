package fake

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// maxOverrun limits the MEMORY column: a fake task can use up to this multiple of its allocated GPU memory.
const maxOverrun = 10

// loadOverrides is a parsed load file.
type loadOverrides struct {
	tasks    map[work.TaskID]Load
	fallback *Load // for tasks that are not listed
}

// LoadFile returns an Options.Load that a text file controls, so that demos and tests can make a task idle or
// busy. Each line is TASK COMPUTE [MEMORY], where TASK is an ID or *, and the others are fractions from 0 to 1. A
// MEMORY above 1 makes the task use more GPU memory than it was allocated. The last line for a task wins. An unlisted
// task gets the load of the * line, or else the default from LoadOf.
//
// The file is optional, and is reloaded when it changes. onError is called once for each invalid version.
func LoadFile(path string, onError func(error)) func(driver.Part) Load {
	var mu sync.Mutex
	var size int64
	var modTime time.Time
	var current loadOverrides
	return func(p driver.Part) Load {
		mu.Lock()
		defer mu.Unlock()
		info, err := os.Stat(path)
		if err != nil {
			current, size = loadOverrides{}, 0
			return LoadOf(p)
		}
		if info.Size() != size || !info.ModTime().Equal(modTime) {
			size, modTime = info.Size(), info.ModTime()
			if next, err := readLoadFile(path); err != nil {
				onError(err)
			} else {
				current = next
			}
		}
		if l, named := current.tasks[p.Owner.Task]; named {
			return l
		}
		if current.fallback != nil {
			return *current.fallback
		}
		return LoadOf(p)
	}
}

func readLoadFile(path string) (loadOverrides, error) {
	f, err := os.Open(path)
	if err != nil {
		return loadOverrides{}, err
	}
	defer f.Close()
	s, err := parseLoad(f)
	if err != nil {
		return s, fmt.Errorf("%s: %w", path, err)
	}
	return s, nil
}

func parseLoad(r io.Reader) (loadOverrides, error) {
	s := loadOverrides{tasks: map[work.TaskID]Load{}}
	lines := bufio.NewScanner(r)
	for n := 1; lines.Scan(); n++ {
		text, _, _ := strings.Cut(lines.Text(), "#")
		fields := strings.Fields(text)
		if len(fields) == 0 {
			continue
		}
		if len(fields) != 2 && len(fields) != 3 {
			return s, fmt.Errorf("line %d: expected TASK COMPUTE [MEMORY], got %q", n, text)
		}
		l := Load{Memory: 0.5}
		columns := []*float64{&l.Compute, &l.Memory}
		limits := []float64{1, maxOverrun}
		for i, field := range fields[1:] {
			limit := limits[i]
			x, err := strconv.ParseFloat(field, 64)
			if err != nil || !(x >= 0 && x <= limit) { // This form also rejects NaN.
				return s, fmt.Errorf("line %d: expected a share from 0 to %g, got %q", n, limit, field)
			}
			*columns[i] = x
		}
		if fields[0] == "*" {
			s.fallback = &l
			continue
		}
		id, err := strconv.ParseUint(fields[0], 10, 64)
		if err != nil {
			return s, fmt.Errorf("line %d: expected the number of a task or *, got %q", n, fields[0])
		}
		s.tasks[work.TaskID(id)] = l
	}
	return s, lines.Err()
}
