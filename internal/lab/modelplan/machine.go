package modelplan

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/serving"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/site/driver/fake"
)

// readServer takes the models and their measurements from the running server, and the hardware that no option names.
func (p *planner) readServer(ctx context.Context) (specs []apitype.ModelSpec, err error) {
	list, err := p.Server.ModelList(ctx)
	if err != nil {
		return nil, fmt.Errorf("%w (without --config, the models are those of the running server)", err)
	}
	engines := map[string]apitype.ModelEngine{}
	for _, g := range list.GPUs {
		p.HostMemory = cmp.Or(p.HostMemory, fmt.Sprint(max(g.HostCapacityMiB, 1024), "MiB"))
		for _, e := range g.Engines {
			engines[e.Model] = e
			p.costs.ReloadPerGiB = max(p.costs.ReloadPerGiB, serving.ReloadPerGiB(e))
		}
	}
	for _, m := range list.Data {
		if m, err = p.Server.Model(ctx, m.ID); err != nil || m.Spec == nil || m.Fit == nil { // Lists omit the sizes.
			return nil, cmp.Or(err, errors.New("the server's models need the operator role: give --config instead"))
		}
		specs = append(specs, *m.Spec)
		p.measured[m.ID] = serving.Measured{Fit: *m.Fit, Engine: engines[m.ID]}
	}
	p.Log.Notes = append(p.Log.Notes, "Sizes and times are the running server's: measured where its engines have run, and otherwise estimated. "+
		"A model whose files cannot be read from here gets the KV cache of an 8B model.")

	models, hosts := map[int]string{}, []string{}
	for g, err := range p.Server.GPUs(ctx, client.GPUQuery{}) {
		if err != nil {
			return nil, err
		}
		models[g.GPU] = g.Model
		if known, _, _ := serving.FindGPU(g.Model); g.MemoryMiB > 0 && known.MiB != g.MemoryMiB {
			models[g.GPU] += " " + cost.GiB(g.MemoryMiB)
		}
	}
	for h, err := range p.Server.Hosts(ctx) {
		if err != nil {
			return nil, err
		}
		if len(h.GPUs) > 0 {
			hosts = append(hosts, fmt.Sprint(len(h.GPUs), "x", models[h.GPUs[0]]))
			p.HostMemory = cmp.Or(p.HostMemory, fmt.Sprint(h.MemoryMiB*9/10, "MiB")) // The system needs the rest.
		}
	}
	p.Hosts = cmp.Or(p.Hosts, strings.Join(hosts, ","))
	return specs, nil
}

// parseMachine sets the simulated hardware from the options, and describes it.
func (p *planner) parseMachine() (text string, err error) {
	c := &p.costs
	if c.HostMiB, err = work.ParseMiB(cmp.Or(p.HostMemory, DefaultHostMemory)); err != nil || c.HostMiB < 1024 {
		return "", fmt.Errorf("--host-memory: expected at least 1GiB, such as 950GiB, got %q", p.HostMemory)
	}
	if p.ReloadSpeed != "" {
		mib, err := work.ParseMiB(strings.TrimSuffix(strings.ToLower(p.ReloadSpeed), "/s"))
		if err != nil || mib > 1<<20 {
			return "", fmt.Errorf("--reload-speed: expected bytes a second, such as 2GB/s, or 0 for no reloads, got %q", p.ReloadSpeed)
		}
		if p.noReloads = mib == 0; mib > 0 {
			c.ReloadPerGiB = 1024 * time.Second / time.Duration(mib)
		}
	}
	for item := range strings.SplitSeq(cmp.Or(p.Hosts, "8xH100-80GB"), ",") {
		hosts, gpus, name, shapeErr := fake.ParseShape(strings.TrimSpace(item))
		g, known, err := serving.FindGPU(name)
		if err := cmp.Or(shapeErr, err); err != nil {
			return "", err
		}
		if p.gpus += hosts * gpus; p.gpus > 100_000 || text != "" && (gpus != c.HostGPUs || g != c.GPU) {
			return "", fmt.Errorf("--hosts: expected hosts of one kind, with at most 100,000 GPUs, got %s: plan each kind with its own models", p.Hosts)
		}
		c.GPU, c.HostGPUs = g, gpus
		text = fmt.Sprintf("%dx%dx%s (%s a GPU)", p.gpus/gpus, gpus, name, cost.GiB(g.MiB))
		if !known {
			text += ", assumed as fast as an L40S,"
		}
	}
	if c.GPU.Unified { // The engines' processes are booked with their GPU memory.
		c.GPU.MiB = min(c.GPU.MiB, c.HostMiB)
		return text + " with " + cost.GiB(c.GPU.MiB) + " of unified memory, in which no engine sleeps", nil
	}
	return text + " with " + cost.GiB(c.HostMiB) + " of RAM a host", nil
}
