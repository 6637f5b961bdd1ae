package serving

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/worker/client"
	"github.com/gpupool/gpupool/internal/site/runner"
)

func unknownModel(name string) error {
	return work.NotFoundf("model %q not found: gpupool models lists them", name)
}

// find returns a model that has engines, or an adapter of one.
func (s *Serving) find(name string) (*resolve.Model, error) {
	switch m := s.endpoint.Catalogue().Find(name, ""); {
	case m == nil:
		return nil, unknownModel(name)
	case !m.NeedsEngine():
		return nil, noEngine(m.ModelSpec)
	default:
		return m, nil
	}
}

// Load starts or wakes a model, or the first target of a selector. It tries a failed revision or download again, and
// does not wait.
func (s *Serving) Load(name string) error {
	if name = s.firstTarget(name); s.isRemote(name) {
		return nil
	}
	m, err := s.find(name)
	if err != nil {
		return err
	}
	waits := false
	s.store.amend(cmp.Or(m.Base, m.Name), func(def *catalog.Model) bool {
		if waits = def.LacksCommand() || def.Source != "" && def.Prepared.Expired; waits {
			s.preparer.update(def, func(p *preparation) { p.load, p.failure, p.retryAt = true, "", time.Time{} })
			s.requestSync()
		}
		return false
	})
	s.store.amend(m.Name, func(def *catalog.Model) (failed bool) {
		def.History, failed = def.History.Retry()
		return failed
	})
	s.syncEndpoint()
	if waits {
		return nil
	}
	return s.LoadServed(name)
}

// LoadServed is Load for the revision that is served, without another trial of one that has failed.
func (s *Serving) LoadServed(name string) error {
	if name = s.firstTarget(name); s.isRemote(name) {
		return nil
	}
	m, err := s.find(name)
	if err != nil {
		return err
	}
	if m.Unprepared {
		return work.Conflictf("model %s cannot start: %s", m.Name, cmp.Or(m.FilesReason, s.endpoint.WhyUnready(m)))
	}
	s.endpoint.Load(m)
	return nil
}

// isRemote reports whether a name is that of a remote model, which is always loaded.
func (s *Serving) isRemote(name string) bool {
	m := s.endpoint.Catalogue().Find(name, "")
	return m != nil && m.IsRemote()
}

// firstTarget resolves the name of a selector, and returns any other as it is.
func (s *Serving) firstTarget(name string) string {
	if m := s.endpoint.Catalogue().Find(name, ""); m != nil && m.IsSelector() {
		return m.Targets[0]
	}
	return name
}

// Sleep puts a model's idle engines to sleep. It does not wait.
// With toDisk, engines that can reload their weights keep no copy of them.
func (s *Serving) Sleep(name string, toDisk bool) error {
	m, err := s.find(name)
	switch {
	case err != nil:
		return err
	case toDisk:
		s.endpoint.SleepToDisk(m.Name)
	default:
		s.endpoint.Sleep(m.Name)
	}
	return nil
}

// Unload stops a model's engines once their requests have finished. It does not wait.
func (s *Serving) Unload(name string) error {
	m, err := s.find(name)
	switch {
	case err != nil:
		return err
	case m.Base != "":
		return work.Conflictf("%s is an adapter and has no engine of its own: unload its base model %s", m.Name, m.Base)
	case m.MinCopies > 0:
		return work.Conflictf("model %s keeps a minimum of replicas: first run gpupool models set %q --copies %d", m.Name, m.Name, m.MaxCopies())
	case m.Pinned:
		return work.Conflictf("model %s is pinned and would start again at once: first run gpupool models set %q --pinned=false",
			m.Name, m.Name)
	}
	s.endpoint.Unload(m.Name)
	return nil
}

// Logs returns a function that writes the output of a model's engines, worker by worker. tailLines limits the past
// output: 0 means all of it, and a negative number none. cut says why some of that is missing, or is empty.
func (s *Serving) Logs(ctx context.Context, name string, tailLines int, follow bool) (write func(context.Context, io.Writer) error, cut string, _ error) {
	m, err := s.find(name)
	if err != nil {
		return nil, "", err
	}
	model := cmp.Or(m.Base, m.Name)
	past := s.readPastOutput(ctx, model, tailLines)
	return func(ctx context.Context, w io.Writer) error {
		if _, err := w.Write(bytes.Join(past.lines, nil)); err != nil || !follow {
			return err
		}
		s.followLogs(ctx, past.positions, model, w)
		return nil
	}, past.cut, nil
}

// followLogs copies new output of present and future workers until ctx ends or a write fails.
func (s *Serving) followLogs(ctx context.Context, positions map[runner.ID]int64, model string, w io.Writer) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var readers sync.WaitGroup
	var writeMu sync.Mutex
	write := func(line []byte) {
		writeMu.Lock()
		defer writeMu.Unlock()
		if _, err := w.Write(line); err != nil {
			cancel()
		}
	}
	followed := map[runner.ID]bool{}
	for ctx.Err() == nil {
		tasks, changed := s.pool.Tasks()
		for _, t := range tasks {
			if t.Running && !followed[t.ID] {
				followed[t.ID] = true
				readers.Go(func() { s.scanLog(ctx, t.ID, runner.LogOptions{Follow: true, From: positions[t.ID]}, model, write) })
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
	readers.Wait()
}

// scanLog calls handle for each line of a worker's log that one of the model's engines wrote, without the engine-name
// prefix. It returns the position at which it stopped.
func (s *Serving) scanLog(ctx context.Context, id runner.ID, o runner.LogOptions, model string, handle func(line []byte)) int64 {
	position, _ := client.ScanLines(ctx, s.Programs, id, o, func(line []byte, _ bool) { // A log that cannot be read counts as empty.
		// A line is "MODEL: text", or "MODEL\tN: text" for a further replica. So the suffix after the name must be ""
		// or "\tN", for both of which ModelOf returns "". For the model "chat", this rejects "chat-large: text".
		rest, hasPrefix := bytes.CutPrefix(line, []byte(model)) // The name itself may contain a colon.
		suffix, text, ok := bytes.Cut(rest, []byte(": "))
		if hasPrefix && ok && event.ModelOf(string(suffix)) == "" {
			handle(text)
		}
	})
	return position
}

// recentWorkers lists the live workers and the last few that ended, oldest first.
func (p *workerPool) recentWorkers() (ids []runner.ID, hasOlder bool) {
	live, _ := p.Tasks()
	for _, t := range live {
		if t.Running {
			ids = append(ids, t.ID)
		}
	}
	limit := len(ids) + maxEndedWorkers
	for _, t := range p.opts.Loop.RecentTasks(WorkerTenant, maxTasksScanned) {
		switch {
		case !t.Spec.IsModelWorker() || !t.State.Terminal():
		case len(ids) == limit:
			hasOlder = true
		default:
			ids = append(ids, runner.ID{Task: uint64(t.ID), Epoch: t.ProcessEpoch})
		}
	}
	slices.SortFunc(ids, func(a, b runner.ID) int { return cmp.Compare(a.Task, b.Task) })
	return ids, hasOlder
}

// RunningRequests lists a model's running requests, the oldest first. A tenant of "" means all.
func (s *Serving) RunningRequests(name, tenant string) []apitype.RunningRequest {
	return s.endpoint.RunningRequests(name, tenant)
}

// ForceUnload ends a model's running requests, and unloads it unless it must stay awake or has no engines. It also ends the
// last requests of a model that has been removed, and reports that.
func (s *Serving) ForceUnload(name string) (isRemoved bool, err error) {
	if m := s.endpoint.Catalogue().Find(name, ""); m != nil && m.IsRemote() {
		s.endpoint.EndRequests(m.Name)
		return false, nil
	}
	m, err := s.find(name)
	if err != nil {
		if s.endpoint.EndRequests(name) == 0 {
			return false, err
		}
		return true, nil
	}
	if m.Base == "" && !m.StaysAwake() {
		s.endpoint.Unload(m.Name) // This comes first, so that no queued request takes an ended one's place.
	}
	s.endpoint.EndRequests(m.Name)
	return false, nil
}
