package api

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/accounting"
)

// poolAPI shows and manages pools, hosts and GPUs.
type poolAPI struct{ *server }

func (s *poolAPI) routes() {
	const tag = "pool"
	register(s.server, op{id: "list-hosts", method: get, path: "/v1/hosts", summary: "List hosts", tag: tag}, s.listHosts)
	register(s.server, op{id: "delete-host", method: del, path: "/v1/hosts/{host}", summary: "Remove an unreachable host and requeue its tasks", tag: tag, status: 204}, s.deleteHost)
	register(s.server, op{id: "list-gpus", method: get, path: "/v1/gpus", summary: "List GPUs with their slices and capabilities", tag: tag}, s.listGPUs)
	register(s.server, op{id: "get-gpu", method: get, path: "/v1/gpus/{gpu}", summary: "Show a GPU with its slices and capabilities", tag: tag}, s.getGPU)
	s.healthRoutes(tag)
	register(s.server, op{id: "get-map", method: get, path: "/v1/map", summary: "Show all GPUs and their slices in a compact form", tag: tag}, s.getMap)
	register(s.server, op{id: "list-pools", method: get, path: "/v1/pools", summary: "List pools in their order", tag: tag}, s.listPools)
	register(s.server, op{id: "set-pool-mode", method: put, path: "/v1/pools/{name}/mode", summary: "Set a pool's mode, overriding the configuration until the mode there changes", tag: tag}, s.setMode)
	register(s.server, op{id: "get-slurm-site", method: get, path: "/v1/slurm", summary: "Show the node types, and the aliases that Slurm's commands apply", tag: tag}, s.slurmSite)
	s.rolloutRoutes()
	s.reportRoutes()
}

// skip skips the first n items.
func skip[T any](items []T, n uint64) []T {
	return items[min(n, uint64(len(items))):]
}

func (s *poolAPI) listHosts(_ context.Context, in *PageQuery) (*answer[apitype.Page[apitype.Host]], error) {
	var items []apitype.Host
	var last uint64 // its number
	s.host.Read(func(e *engine.Engine) {
		for _, h := range skip(e.Hosts(), in.first()) {
			if h.Gone() {
				continue
			}
			if items = append(items, view{Engine: e}.host(h.Number)); len(items) > in.Limit {
				break
			}
			last = uint64(h.Number)
		}
	})
	return pageOf(items, in.Limit, func(apitype.Host) string { return strconv.FormatUint(last, 10) }), nil
}

func (s *poolAPI) deleteHost(ctx context.Context, in *struct {
	Host string `path:"host" maxLength:"256" doc:"Its name"`
}) (*struct{}, error) {
	_, err := s.host.Do(ctx, engine.RemoveHost{Host: in.Host, By: who(ctx).String()})
	return nil, err
}

func (s *poolAPI) listGPUs(ctx context.Context, in *struct {
	PageQuery
	Host   string `query:"host" maxLength:"256"`
	Pool   string `query:"pool" maxLength:"128"`
	Health string `query:"health" enum:"ok,suspect,cordoned,draining,drained,broken"`
}) (*answer[apitype.Page[apitype.GPU]], error) {
	var items []apitype.GPU
	s.read(func(v view) {
		for _, g := range skip(v.GPUs(), in.first()) {
			h := v.Hosts()[g.Host]
			if g.Gone() || in.Host != "" && in.Host != h.Info.Name || in.Pool != "" && in.Pool != h.Pool || in.Health != "" && in.Health != string(g.Health) {
				continue
			}
			if items = append(items, v.gpu(g.Number, who(ctx))); len(items) > in.Limit {
				break
			}
		}
	})
	return pageOf(items, in.Limit, func(g apitype.GPU) string { return strconv.Itoa(g.GPU) }), nil
}

func (s *poolAPI) listPools(ctx context.Context, in *PageQuery) (*answer[apitype.Page[apitype.Pool]], error) {
	var items []apitype.Pool
	s.host.ReadBooks(func(e *engine.Engine, b *accounting.Books) { items = pools(e, b, who(ctx)) })
	return pageByIndex(items, *in), nil
}

// accepted returns the queue lengths up to which a pool admits normal and low priority. Nil means unlimited.
func accepted(p work.Pool) (normal, low *int) {
	if p.Capacity > 0 {
		n := int(float64(p.Capacity) * p.BackPressure)
		normal, low = &n, &n
	}
	if p.AskAt > 0 && (low == nil || p.AskAt < *low) {
		low = &p.AskAt
	}
	return normal, low
}

func loan(d accounting.Debt) apitype.Loan {
	x := apitype.Loan{Borrower: d.Borrower, GPUs: float64(d.Milli) / 1000, GPUHours: float64(d.GPUMs) / 3.6e6, Loans: d.Loans, Called: d.Called, LongestS: d.Longest.Seconds()}
	if d.Called > 0 {
		x.MeanS = d.Took.Seconds() / float64(d.Called)
	}
	return x
}

// pools counts what each pool has and who is in it.
func pools(e *engine.Engine, b *accounting.Books, c caller) []apitype.Pool {
	var out []apitype.Pool
	index, gone := map[string]int{}, map[string]bool{}
	for i, p := range e.Pools() {
		index[p.Name], gone[p.Name] = i, p.Place == work.PoolGone
		x := apitype.Pool{Name: p.Name, Mode: string(p.InForce), Waiting: p.Waiting, Idle: p.Idle, Parked: p.Parked, Capacity: p.Capacity,
			BorrowFrom: slices.Clone(p.BorrowFrom), Reserve: p.ReserveGPUs, LendGPUs: p.LendGPUs}
		x.Throttled = e.Throttled(p.Name)
		x.NormalUpTo, x.LowUpTo = accepted(p.Pool)
		if p.TTL > 0 {
			x.TTL = work.FormatDuration(p.TTL)
		}
		modes(&x, p, c)
		x.Shadow, _ = shadowOf(b, e.Now(), p.Name) // A dynamic pool has none.
		out = append(out, x)
	}
	for _, d := range b.Debts() {
		if i, ok := index[d.Lender]; ok {
			out[i].Lent = append(out[i].Lent, loan(d))
		}
	}
	milli := make([]int, len(out))
	for _, h := range e.Hosts() {
		i, ok := index[h.Pool]
		if !ok {
			continue
		}
		out[i].Hosts++
		for _, n := range h.GPUs {
			g := e.GPUs()[n]
			usable := h.Up && !h.Cordoned && g.Health == gpu.HealthOK
			out[i].GPUs++
			milli[i] += g.Milli
			switch {
			case !usable:
				out[i].Unusable++
				if g.Health.Out() && g.Health != gpu.HealthBroken {
					out[i].Cordoned++
				}
			case len(g.Held) == 0:
				out[i].FreeGPUs++
			}
		}
	}
	for _, l := range e.Leases() {
		t := e.Task(l.Task)
		if i, ok := index[t.Spec.Pool]; ok && t.Epoch == l.Epoch && t.Lease() != nil {
			out[i].Running++
		}
	}
	for i := range out {
		p := &out[i]
		p.HeldGPUs = float64(milli[i]) / 1000
		switch {
		case p.Hosts == 0:
			p.Warning = "it has no hosts"
		case p.GPUs < work.PoolSizeLow || p.GPUs > work.PoolSizeHigh:
			p.Warning = fmt.Sprintf("it has %d GPUs; %d to %d are recommended when an admin divides hosts into pools, but any size works", p.GPUs, work.PoolSizeLow, work.PoolSizeHigh)
		}
	}
	return slices.DeleteFunc(out, func(p apitype.Pool) bool { return gone[p.Name] && p.Hosts+p.Waiting+p.Running == 0 })
}
