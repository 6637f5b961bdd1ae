package endpoint

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/worker/client"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

// link is the endpoint's side of one worker: what it should run, and what it last reported.
type link struct {
	Task
	e    *Endpoint
	conn *client.Conn

	slots    map[string]*slot // by the engine's name
	prefetch string           // the cold model that starts next
	draining bool             // it takes no new requests, and ends after its last
	end      bool
	revision uint64 // of the last Want

	known    bool // it has reported, and the scheduler knows it
	report   protocol.Report
	capacity capacity // as the scheduler was last told
}

// slot is the desired state of one engine.
type slot struct {
	// Engine keeps the command that the engine was started with, so that a change of the model does
	// not restart it under running requests. Asked is 0 until the present State has been sent.
	protocol.Engine
	observed schedule.Engine // as the scheduler was last told
	usage    protocol.Usage
	port     int                       // of the present instance
	meter    *meter                    // its HTTP client
	instance string                    // see Engine.Instance
	adapters map[string]*loadedAdapter // by the engine's name for each
}

func (e *Endpoint) newLink(t Task) *link {
	l := &link{Task: t, e: e, slots: map[string]*slot{}}
	l.conn = client.Connect(e.ctx, e.Programs, t.ID, e.Log, func(r protocol.Report) { e.do(func() { l.applyReport(r) }) },
		func(u protocol.Usage) { e.do(func() { l.applyUsage(u) }) })
	return l
}

func (l *link) workerID() schedule.WorkerID { return work.TaskID(l.ID.Task) }

// modelOf returns the model of an engine, or nil if that has been removed.
func (e *Endpoint) modelOf(engine string) *Model { return e.models[schedule.ModelOf(engine)] }

// isDedicated reports whether all engines of the worker get its own GPUs, secrets and Unix user.
func (l *link) isDedicated() bool { return l.Dedicated || l.report.Protocol < 2 }

// canRun reports whether a model exists, and the worker would give it no other GPUs, secrets or user than its own.
func (l *link) canRun(m *Model) bool {
	if m == nil || !l.isDedicated() {
		return m != nil
	}
	return m.Identity() == fmt.Sprint(l.Secrets, l.RunAs) && max(m.Class.Request.GPUs, 1) >= len(l.Devices) && l.serves(m.Class.String())
}

// serves reports whether the models of a class are the worker's own, or its guests.
func (l *link) serves(class string) bool {
	return l.Class == class || slices.Contains(l.e.guestOf[class], l.Class)
}

// newSlot returns a slot with the model's present command. A model that the worker cannot run has none.
func (l *link) newSlot(name string) *slot {
	s := &slot{adapters: map[string]*loadedAdapter{}}
	if m := l.e.modelOf(name); l.canRun(m) {
		s.Engine = m.engine()
		if values, err := m.SecretEnv(); err == nil && len(values) > 0 { // Without them, the worker refuses to start it.
			s.Sealed = protocol.Seal(l.report.PublicKey, values)
		}
	}
	s.Model = name
	l.slots[name] = s
	return s
}

// run applies a command of the scheduler to the desired state.
func (l *link) run(c schedule.Run) {
	s := l.slots[c.Model]
	switch {
	case s == nil && c.State == schedule.Cold:
		return
	case s == nil || s.State == schedule.Cold && c.State != schedule.Cold:
		s = l.newSlot(c.Model)
		s.OffloadMiB = c.OffloadMiB
		if c.Devices < len(l.Devices) {
			s.Placement = protocol.Placement{Device: c.Device, Devices: c.Devices}
		}
	}
	m := l.e.modelOf(c.Model)
	if from := l.slots[c.From]; from != nil && m != nil {
		s.From = c.From
		s.Weights = m.Weights
		s.Key = from.Key
		delete(l.slots, c.From)
	}
	if m != nil {
		if m.Memory.LeftToEngine(c.KVMiB) {
			c.KVMiB, c.GPUMiB = 0, cmp.Or(c.GPUMiB, l.report.GPUMiB)
		}
		s.KVTokens = m.Memory.Tokens(c.KVMiB)
	}
	s.State = c.State
	s.GPUMiB = c.GPUMiB
	s.KVMiB = c.KVMiB
	s.Busy = c.Busy
	s.Asked = 0
	if c.State != schedule.Awake { // A sleep empties the cache.
		s.usage.KV = 0
	}
	s.observed = schedule.Engine{State: s.observed.State} // The answer may equal the last report.
}

// sendWant queues the desired state for the worker.
func (l *link) sendWant() {
	// The worker ignores older revisions, and the clock may have been set back.
	l.revision = max(uint64(time.Now().UnixNano()), l.revision+1, l.report.Revision+1)
	w := protocol.Want{Revision: l.revision, End: l.end}
	if l.SliceMiB < l.DeviceMiB {
		w.LimitMiB = l.SliceMiB
	}
	for _, name := range slices.Sorted(maps.Keys(l.slots)) {
		s := l.slots[name]
		if s.Asked == 0 {
			s.Asked = w.Revision
		}
		if s.State != schedule.Cold {
			s.Adapters = s.wantedAdapters(w.Revision)
			w.Engines = append(w.Engines, s.Engine)
		}
	}
	if m := l.e.models[l.prefetch]; l.canRun(m) && l.slots[l.prefetch] == nil {
		next := m.engine()
		next.State = schedule.Cold
		w.Engines = append(w.Engines, next)
	}
	l.conn.Send(w)
}

// releaseWait is how long a released worker may take to exit before its task is cancelled.
const releaseWait = 20 * time.Second

// release tells the worker to exit.
func (l *link) release() {
	if l.end {
		return
	}
	l.end = true
	l.sendWant()
	time.AfterFunc(releaseWait, func() {
		l.e.do(func() {
			if l.e.workers[l.workerID()] == l {
				go l.e.cancel(l.workerID())
			}
		})
	})
}
