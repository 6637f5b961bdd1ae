package retention

import (
	"cmp"
	"context"
	"io/fs"
	"path/filepath"
	"slices"
	"syscall"
)

// New tasks are rejected while the data directory has less free than this. Running tasks continue, because the journal's
// space is preallocated.
const (
	MinFree       = 64 << 20 // bytes
	MinFreeInodes = 64
)

// Size returns the disk space that a task's logs and working directories take. It stops counting when ctx ends.
func (f *Files) Size(ctx context.Context, attempts Attempts) (bytes int64) {
	count := func(_ string, entry fs.DirEntry, err error) error {
		if err != nil {
			return ctx.Err() // It is missing, or unreadable.
		}
		if info, err := entry.Info(); err == nil {
			bytes += info.Sys().(*syscall.Stat_t).Blocks * 512
		}
		return ctx.Err()
	}
	var dirs []string
	if f.checkWorkDir() == nil {
		dirs = f.workDirs(attempts)
	}
	for _, id := range attempts {
		dirs = append(dirs, string(f.dir(id)), filepath.Join(f.OutputDir, id.String()))
	}
	for _, dir := range dirs {
		_ = filepath.WalkDir(dir, count) // It fails only with ctx.
	}
	return bytes
}

// Use is the disk space that a tenant's tasks take, running ones included.
type Use struct {
	Tenant string
	Bytes  int64
}

// Largest lists tenants by their use. It returns nothing if it cannot finish before ctx ends, or while another call is
// waiting for a disk.
func (f *Files) Largest(ctx context.Context) []Use {
	if !f.measuring.TryLock() {
		return nil
	}
	result := make(chan []Use, 1)
	go func() {
		byTenant := map[string]int64{}
		for task, attempts := range f.ByTask() { // map order is irrelevant: sums
			owner := f.LookupTask(task).Owner
			if owner.Tenant == "" {
				owner, _ = f.OwnerOf(attempts)
			}
			byTenant[owner.Tenant] += f.Size(ctx, attempts)
		}
		f.measuring.Unlock()
		var uses []Use
		for tenant, bytes := range byTenant { // map order is irrelevant: they are sorted below
			uses = append(uses, Use{tenant, bytes})
		}
		slices.SortFunc(uses, func(a, b Use) int { return cmp.Or(cmp.Compare(b.Bytes, a.Bytes), cmp.Compare(a.Tenant, b.Tenant)) })
		if ctx.Err() == nil {
			result <- uses
		}
	}()
	select {
	case uses := <-result:
		return uses
	case <-ctx.Done():
		return nil
	}
}
