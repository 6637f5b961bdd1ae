package retention

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/auth"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
	"github.com/gpupool/gpupool/internal/site/tasklog"
)

// When logs are what fills the disk, the tenant that has most pays. As the free space falls, its queued tasks are held, and
// then its running logs lose their middle. Both come early enough to leave the other tenants room. When other data fills the
// disk, nobody is held, and only long logs lose their middle.

// cutBelow is the free space that the running logs of a held tenant must leave.
func cutBelow(d tasklog.Disk, isAlone bool) int64 {
	level := d.Reserve() * 3 / 2
	if isAlone {
		level = d.Reserve()
	}
	return max(level, MinFree+3*tasklog.SegmentMiB<<20) // A writer acts two segments later.
}

// holdBelow is the free space below which a tenant can be held. The tasks that run by then often end without a loss.
func holdBelow(d tasklog.Disk) int64 { return cutBelow(d, false) + d.Reserve() }

// storedLog is the log of one member.
type storedLog struct {
	dir, tenant      string
	ended            bool
	size, expendable int64 // bytes; see tasklog.Expendable
}

// ShortenLogs keeps logs from filling their disk. It calls hold when the tenants whose tasks must wait change, and returns
// when it should be called again.
func (f *Files) ShortenLogs(hold func(tenants []string)) (next time.Duration, err error) {
	f.shortening.Lock()
	defer f.shortening.Unlock()
	began, disk, tenants := time.Now(), f.Disk(), f.Tenants()
	wereHeld := namesOf(tenants, func(t work.Tenant) bool { return t.FillsDisk })
	hasChanged := max(disk.Free-f.lastFree, f.lastFree-disk.Free) >= tasklog.SegmentMiB<<20
	isNear := hasChanged && disk.Free-bytesPerSecond < holdBelow(disk)
	if disk.Free >= holdBelow(disk) && len(wereHeld) == 0 && !isNear {
		return timeToFill(disk), nil
	}
	f.lastFree = disk.Free
	logs := f.logs()
	next = timeToFill(disk)
	if !hasChanged { // On a disk that is always short, the scans take at most 5 % of a core.
		next = max(next, 20*time.Since(began))
	}

	// A restriction does nothing until the disk is short. It is set ahead of that, since programs can outrun the server.
	short := disk
	short.Free = min(disk.Free, cutBelow(disk, false))
	held, restricted := heaviest(disk, logs, tenants), heaviest(short, logs, tenants)
	wantFree := cutBelow(disk, len(restricted) == 1 && isAlone(restricted[0], tenants))
	running, ended := split(logs)
	for _, l := range running {
		var keepFree int64
		if slices.Contains(restricted, l.tenant) {
			keepFree = wantFree
		}
		err = errors.Join(err, tasklog.Restrict(l.dir, keepFree))
	}
	if !slices.Equal(held, wereHeld) {
		hold(held)
	}
	othersBelow := disk.Reserve()
	if len(held) > 0 {
		err = errors.Join(err, f.shortenHeld(logs, held, wantFree))
		othersBelow /= 2
	}
	err = errors.Join(err, f.shorten(running, othersBelow), f.shorten(ended, othersBelow))
	return next, err
}

// isAlone reports whether a tenant is the only one, apart from those that exist whether or not anybody uses them.
func isAlone(name string, tenants map[string]work.Tenant) bool {
	isOther := func(t work.Tenant) bool {
		return t.Name != name && t.Name != work.ModelsTenant && t.Name != auth.DefaultTenant
	}
	return len(namesOf(tenants, isOther)) == 0
}

func namesOf(tenants map[string]work.Tenant, wanted func(work.Tenant) bool) (names []string) {
	for name, t := range tenants { // map order is irrelevant: they are sorted below
		if wanted(t) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// bytesPerSecond is how fast a machine's programs are taken to print at most.
const bytesPerSecond = 4 << 30

// timeToFill returns how soon they could fill the disk, within the bounds of a sweep's interval.
func timeToFill(d tasklog.Disk) time.Duration {
	seconds := min(float64(d.Free-MinFree)/bytesPerSecond, 3)
	return max(time.Duration(seconds*float64(time.Second)), 100*time.Millisecond)
}

// heaviest returns, sorted, the tenants to hold. One that is held stays so while it still has much. Otherwise two heavy
// tenants would release each other in turn.
func heaviest(d tasklog.Disk, logs []storedLog, tenants map[string]work.Tenant) (held []string) {
	var total int64
	byTenant := map[string]int64{}
	for _, l := range logs {
		// What a removed tenant has left counts as other data. So does a worker's log, which is bounded, and serves all.
		if _, exists := tenants[l.tenant]; exists && l.tenant != work.ModelsTenant {
			byTenant[l.tenant] += l.size
			total += l.size
		}
	}
	if logsFillDisk := total > max(d.Free, d.Reserve(), MinFree); !logsFillDisk || d.Free >= holdBelow(d) {
		return nil
	}
	names := slices.Sorted(maps.Keys(byTenant))
	most := slices.MaxFunc(names, func(a, b string) int { return cmp.Compare(byTenant[a], byTenant[b]) })
	// A hold protects nobody from a sole user, so it needs logs to be most of what the disk has.
	if len(names) == 1 && isAlone(most, tenants) && total < (d.Size-d.Free)/2 {
		return nil
	}
	return slices.DeleteFunc(names, func(name string) bool {
		return name != most && (!tenants[name].FillsDisk || byTenant[name] < byTenant[most]/2)
	})
}

// shortenHeld takes from the held tenants: the middle of their long running logs, then that of their other running logs, and
// below the reserve that of their long ended ones.
func (f *Files) shortenHeld(logs []storedLog, held []string, wantFree int64) error {
	running, ended := split(slices.DeleteFunc(slices.Clone(logs), func(l storedLog) bool { return !slices.Contains(held, l.tenant) }))
	err := f.shorten(running, wantFree)
	slices.SortStableFunc(running, func(a, b storedLog) int { return cmp.Compare(b.size, a.size) })
	for _, l := range running { // The margin is a writer's; see tasklog.
		err = errors.Join(err, tasklog.CutToStubs(l.dir, func() bool { return f.Disk().Free >= wantFree-2*tasklog.SegmentMiB<<20 }))
	}
	return errors.Join(err, f.shorten(ended, f.Disk().Reserve()))
}

// MakeRoomForTask shortens running logs on a disk that is so small that tasks are rejected before it reaches its reserve. A
// running task's output must not keep others from submitting.
func (f *Files) MakeRoomForTask() error {
	f.shortening.Lock()
	defer f.shortening.Unlock()
	began := time.Now()
	if began.Before(f.nextSweep) {
		return nil
	}
	const wantFree = MinFree + tasklog.SegmentMiB<<20
	logs := f.logs()
	running, _ := split(logs)
	held := heaviest(f.Disk(), logs, f.Tenants())
	if len(held) == 0 && !slices.ContainsFunc(running, func(l storedLog) bool { return l.expendable > 0 }) {
		f.nextSweep = began.Add(50 * time.Since(began)) // Other data fills the disk. Use at most 2 % of a core.
	}
	return errors.Join(f.shortenHeld(running, held, wantFree+2*tasklog.SegmentMiB<<20), f.shorten(running, wantFree))
}

// shorten deletes the middle of long logs, the longest first, until that much is free.
func (f *Files) shorten(logs []storedLog, wantFree int64) (err error) {
	slices.SortStableFunc(logs, func(a, b storedLog) int { return cmp.Compare(b.expendable, a.expendable) })
	enough := func() bool { return f.Disk().Free >= wantFree }
	for _, l := range logs {
		if l.expendable == 0 || enough() {
			break
		}
		err = errors.Join(err, tasklog.Shorten(l.dir, enough))
	}
	return err
}

func split(logs []storedLog) (running, ended []storedLog) {
	for _, l := range logs {
		if l.ended {
			ended = append(ended, l)
		} else {
			running = append(running, l)
		}
	}
	return running, ended
}

// logs measures all logs. It remembers those that can no longer change, so a sweep reads only the others.
func (f *Files) logs() (logs []storedLog) {
	ids, _ := runner.IDsIn(f.RunDir) // It is missing on Kubernetes.
	settled := make(map[runner.ID]storedLog, len(ids))
	for _, id := range ids {
		l, isSettled := f.settled[id]
		if !isSettled {
			t := f.LookupTask(id.TaskID())
			if t.Tenant == "" {
				t.Owner, _ = f.OwnerOf(Attempts{id})
			}
			// The runner deletes the spec once an attempt's processes are gone.
			dir := f.dir(id)
			isSettled = t.Ended && !dir.Has(protocol.FileSpec)
			l = storedLog{string(dir), t.Tenant, t.Ended, tasklog.Size(string(dir)), tasklog.Expendable(string(dir))}
		}
		if isSettled && l.expendable == 0 {
			settled[id] = l
		}
		logs = append(logs, l)
	}
	f.settled = settled
	return logs
}
