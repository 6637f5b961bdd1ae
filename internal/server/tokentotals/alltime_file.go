package tokentotals

import (
	"bytes"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/server/datadir"
)

// Servers may share a data directory, and a former leader counts its last streams while its successor serves. So each
// merges what the others have added to the file before it writes.

// flushDelay is the longest delay before new usage is written to disk.
const flushDelay = 10 * time.Second

// ReadAllTime continues the totals in a file. If that is "", they are not stored.
func ReadAllTime(file string, log *slog.Logger) *AllTime {
	a := &AllTime{file: file, log: log, byModel: usageTable{}}
	if err := a.merge(); err != nil {
		log.Error("cannot read the usage of models, so new usage is not saved: repair or remove the file, and restart the server",
			"file", file, "err", err)
		a.file = ""
	}
	return a
}

// refresh takes in what other servers have counted.
func (a *AllTime) refresh() {
	a.fileMu.Lock()
	defer a.fileMu.Unlock()
	_ = a.merge() // The next flush replaces a file that was damaged since the start.
}

// merge applies the difference between the file and a.stored. The caller holds a.fileMu.
func (a *AllTime) merge() error {
	b, err := os.ReadFile(a.file)
	if errors.Is(err, fs.ErrNotExist) || a.stored != nil && bytes.Equal(b, a.stored) {
		return nil
	}
	var before, after usageTable
	if err == nil {
		err = json.Unmarshal(b, &after)
	}
	if err != nil {
		return err
	}
	_ = json.Unmarshal(a.stored, &before) // It is nil, or has been decoded before.
	a.mu.Lock()
	defer a.mu.Unlock()
	for model, x := range after.rows {
		a.byModel.add(model, x)
	}
	for model, x := range before.rows {
		for _, n := range counters(&x) {
			*n = -*n
		}
		a.byModel.add(model, x)
	}
	a.stored = b
	return nil
}

// rows yields the usage of each model by each key.
func (table usageTable) rows(yield func(model string, x apitype.KeyUsage) bool) {
	for model, tenants := range table { // map order is irrelevant: callers add them up
		for tenant, t := range tenants { // map order is irrelevant: as above
			if t.Keys == nil { // An earlier release has stored only the total, which goes to the empty key.
				t.Keys = map[string]apitype.KeyUsage{"": {ModelUsage: t.ModelUsage}}
			}
			for key, x := range t.Keys { // map order is irrelevant: as above
				x.Tenant, x.Key = tenant, key
				if !yield(model, x) {
					return
				}
			}
		}
	}
}

func (a *AllTime) scheduleFlush() {
	if !a.dirty {
		a.dirty = true
		time.AfterFunc(flushDelay, a.flush)
	}
}

// flush writes unsaved changes to the file, and retries later if that fails.
func (a *AllTime) flush() {
	a.fileMu.Lock()
	defer a.fileMu.Unlock()
	if a.file == "" || !a.takeDirty() {
		return
	}
	if lock, err := lockWithin(time.Second, a.file, os.O_RDONLY); err == nil { // Go on without it, if another server hangs.
		defer lock.Close()
	}
	_ = a.merge() // As in refresh.
	b, err := json.Marshal(a.copyTable())
	if err == nil {
		err = datadir.Write(a.file, b)
	}
	if err != nil {
		a.log.Warn("cannot write the usage of models; trying again", "file", a.file, "err", err)
		a.mu.Lock()
		defer a.mu.Unlock()
		a.scheduleFlush()
		return
	}
	a.stored = b
}

func (a *AllTime) takeDirty() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	dirty := a.dirty
	a.dirty = false
	return dirty
}

// copyTable lets the totals be encoded and written while requests are counted.
func (a *AllTime) copyTable() usageTable {
	a.mu.Lock()
	defer a.mu.Unlock()
	out := usageTable{}
	for model, tenants := range a.byModel { // map order is irrelevant: a copy
		out[model] = make(map[string]tenantUsage, len(tenants))
		for name, t := range tenants { // map order is irrelevant: a copy
			out[model][name] = tenantUsage{t.ModelUsage, maps.Clone(t.Keys)}
		}
	}
	return out
}

// Close prevents further writes, since the server is exiting.
func (a *AllTime) Close() {
	a.fileMu.Lock()
	defer a.fileMu.Unlock()
	a.file = ""
}
