package loop

import (
	"cmp"
	"context"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/accounting"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// View is an immutable snapshot for metrics, which readers share without a lock. Its size depends on the hardware
// and the configuration, and not on the number of queued or ended tasks. Use a Watcher to track tasks.
type View struct {
	At            work.Time
	Hosts         []HostView
	GPUs          []GPUView   // by number
	Slices        []SliceView // allocated slices, grouped by GPU
	Pools         []engine.PoolView
	QueueExpiries []engine.Expiry // queued tasks whose queue TTL is running
	Tenants       []TenantView
	Teams         []TenantView             // named without work.TeamPrefix
	Loans         []accounting.LoanBalance // GPUs lent between pools
	Models        map[string]*gpu.Geometry // by GPU model
	Samples       [][]driver.Sample        // the latest utilisation samples, by backend
}

// HostView is a host in a View.
type HostView struct {
	Name, Pool string
	Up         bool // up and not cordoned
}

// GPUView is a GPU in a View.
type GPUView struct {
	ID, Model              string
	Host                   int // index into View.Hosts
	Health                 gpu.Health
	Mode                   gpu.Mode
	MIGUnits               gpu.Mask    // the occupied MIG memory slices
	Milli                  int         // allocated thousandths of the GPU
	OperatorVerdict        gpu.Verdict // an operator's cordon or drain; set only while the GPU is out of service
	DriverVerdict          gpu.Verdict // the driver's counterpart of OperatorVerdict
	ExternalVerdict        bool        // DriverVerdict is no fault: the node is cordoned, the GPU is excluded, or others use it
	Reclaimable            bool        // models use it above their floor
	FirstSlice, SliceCount int         // the range of View.Slices that holds its slices
}

// SliceView is an allocated slice in a View. A slice is a whole GPU, a MIG instance, or a share of a GPU.
type SliceView struct {
	Owner   work.Owner
	Mode    gpu.Mode
	Profile string // for MIG instances
	Milli   int
}

// TenantView is the quota in force and the usage of a tenant or a team in a View.
type TenantView struct {
	Name                     string
	AllocatedMilliGPU        int
	LimitGPUs, GuaranteeGPUs float64
	Team                     string // of a tenant
}

// publishEvery is the minimum interval between views.
const publishEvery = time.Second

// View returns the latest snapshot. While the loop runs, it is at most about a second old.
func (l *Loop) View() *View { return l.view.Load() }

// publishViews refreshes the View each second in which the state has changed. That holds the lock for a millisecond or
// two at 10,000 GPUs. It also watches the clock.
func (l *Loop) publishViews(ctx context.Context) {
	tick := time.NewTicker(publishEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if l.hasStepped() {
			l.post(ctx, engine.Tick{})
		}
		if l.viewStale.Swap(false) {
			l.publishView()
		}
	}
}

func (l *Loop) publishView() {
	v := l.takeView()
	l.view.Store(v)
	if l.cfg.Watcher != nil {
		l.cfg.Watcher.Published(v)
	}
}

func (l *Loop) takeView() *View {
	old := cmp.Or(l.view.Load(), &View{})
	v := &View{ // Allocate before taking the lock, with the previous view's sizes plus some slack.
		GPUs:   make([]GPUView, 0, len(old.GPUs)+64),
		Slices: make([]SliceView, 0, len(old.Slices)+len(old.Slices)/8+64),
		Hosts:  make([]HostView, 0, len(old.Hosts)+8),
		Models: map[string]*gpu.Geometry{},
	}
	l.state.Lock()
	v.Loans = l.state.Ledger.LoanBalances()
	v.copyFrom(l.state.Engine)
	l.state.Unlock()
	v.Samples = l.latestSamples()
	return v
}

func (v *View) copyFrom(e *engine.Engine) {
	v.At = e.Now()
	v.Pools = e.Pools()
	v.QueueExpiries = e.Expiring()
	for _, h := range e.Hosts() {
		v.Hosts = append(v.Hosts, HostView{h.Info.Name, h.Pool, h.Up && !h.Cordoned})
	}
	for _, g := range e.GPUs() {
		if v.Models[g.Model] == nil && !g.Removed() {
			v.Models[g.Model] = e.Cluster().Geometry(g.Number)
		}
		view := GPUView{
			ID:          g.ID,
			Model:       g.Model,
			Host:        g.Host,
			Health:      g.Health,
			Mode:        g.Mode,
			MIGUnits:    g.Mask,
			Milli:       g.AllocatedMilli,
			FirstSlice:  len(v.Slices),
			SliceCount:  len(g.Allocations),
			Reclaimable: e.Reclaimable(g.Number),
		}
		if g.Health.OutOfService() {
			view.OperatorVerdict, view.DriverVerdict = e.VerdictsOn(g.Number)
			view.ExternalVerdict = e.HasExternalVerdict(g.Number)
		}
		v.GPUs = append(v.GPUs, view)
		for i := range g.Allocations {
			held := &g.Allocations[i]
			v.Slices = append(v.Slices, SliceView{held.Owner, held.Slice.Mode, held.Slice.Profile, held.Slice.Milli})
		}
	}
	viewOf := func(t work.Tenant) TenantView {
		t = t.InForce()
		return TenantView{work.TeamName(t.Name), e.Usage(t.Name).Milli, t.LimitGPUs, t.GuaranteeGPUs, t.Team}
	}
	for _, t := range e.Tenants() {
		v.Tenants = append(v.Tenants, viewOf(t))
	}
	for _, t := range e.Teams() {
		v.Teams = append(v.Teams, viewOf(t))
	}
}
