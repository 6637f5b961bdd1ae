package nvidia

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// d.host.GPUs has a gpuRecord for every GPU that was seen on this machine and not replaced, and is stored in
// machine.json. d.cards has a card for each, by UUID, which adds the runtime state, including NVML's description (info). A
// GPU that is on record but that NVML does not list is marked as absent.

// discover queries the GPUs, their MIG geometry and their NVLink peers. It does not modify the hardware.
func (d *Driver) discover(ctx context.Context) error {
	hello, err := d.nvml.call(ctx, protocol.Request{Op: protocol.OpHello})
	if isNVMLError(err, protocol.LibraryNotFound, protocol.DriverNotLoaded) && len(d.host.GPUs) == 0 {
		return fmt.Errorf("%w: %w", ErrNoGPU, err)
	}
	if err != nil {
		return driverError("cannot initialize NVML", err)
	}
	resp, err := d.nvml.call(ctx, protocol.Request{Op: protocol.OpCount})
	if err != nil {
		return driverError("cannot count the GPUs", err)
	}
	d.version = *hello.Versions
	d.gpuCount = resp.Count
	if d.gpuCount == 0 && len(d.host.GPUs) == 0 {
		return ErrNoGPU
	}
	d.opts.Log.Info("NVML is initialized", "driver", d.version.Driver, "nvml", d.version.NVML, "gpus", d.gpuCount)

	for _, record := range d.host.GPUs {
		d.addCard(record)
	}
	recorded := len(d.gpus)
	for i := range d.gpuCount {
		if addErr := d.addGPU(ctx, i); addErr != nil {
			d.opts.Log.Error("cannot identify a GPU", "index", i, "err", addErr)
			err = addErr // It is returned only if no GPU is known at all.
			if !isNVMLError(addErr, protocol.GPULost) {
				d.health.identifyErr = addErr
			}
		}
	}
	if len(d.gpus) == 0 {
		return fmt.Errorf("cannot identify any of the %d GPUs: %w; see nvidia-smi", d.gpuCount, err)
	}
	d.forgetReplaced(slices.Clone(d.gpus[recorded:]))

	for _, c := range d.gpus {
		d.learnGeometry(ctx, c)
		d.learnPeers(ctx, c)
	}
	// In a second pass, a GPU whose MIG profiles NVML did not list can copy them from a later GPU of the same model.
	for _, c := range d.gpus {
		if !c.GeometryFromNVML {
			d.learnGeometry(ctx, c)
		}
	}
	return nil
}

// addGPU adds the GPU of an NVML index. It tries several times, because a GPU that is not
// identified stays out of service until the next start.
func (d *Driver) addGPU(ctx context.Context, index int) error {
	describe := protocol.Request{Op: protocol.OpDescribe, Index: index}
	resp, err := d.nvml.call(ctx, describe)
	for tries := 1; tries < maxQueryFailures && err != nil && ctx.Err() == nil; tries++ {
		resp, err = d.nvml.call(ctx, describe)
	}
	if err != nil {
		return err
	}
	g := *resp.GPU
	c := d.cards[g.UUID]
	if c == nil {
		c = d.addCard(gpuRecord{UUID: g.UUID, Name: g.Name})
	}
	if g.MemoryMiB == 0 {
		// Fall back to the stored size, then to the built-in table, then to the host's memory, which an integrated
		// GPU such as the GB10 shares.
		g.MemoryMiB = cmp.Or(c.Model.MemoryMiB, memoryByName(g.Name), d.host.MemMiB)
		g.Unified = g.Unified && memoryByName(g.Name) == 0 // A model of the built-in table has memory of its own.
	}
	c.info = g
	c.PCI = g.PCI
	c.absent = false
	return nil
}

// learnGeometry sets a GPU's model, including its MIG geometry (profiles and placements). The built-in table is the
// fallback until NVML reports usable MIG profiles.
func (d *Driver) learnGeometry(ctx context.Context, c *card) {
	if c.absent {
		c.geometry = gpu.NewGeometry(c.Model)
		return
	}

	resp := d.listProfiles(ctx, c)
	if _, inTable := builtinModel(c.info); c.info.MemoryError != "" && !inTable && len(resp.Profiles) > 0 {
		// NVML reported no memory size, so addGPU has guessed one. The largest MIG profile is a better estimate.
		c.info.MemoryMiB = slices.MaxFunc(resp.Profiles, func(a, b protocol.Profile) int {
			return cmp.Compare(a.MemoryMiB, b.MemoryMiB)
		}).MemoryMiB
	}
	model, fromNVML, err := modelOf(c.info, resp.Profiles)
	if err != nil {
		d.opts.Log.Warn("the driver's MIG profiles are inconsistent and are ignored", "gpu", c.UUID, "err", err)
		model, fromNVML, _ = modelOf(c.info, nil) // This cannot fail without profiles.
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	// If NVML neither listed placements nor refused to, CAP_SYS_ADMIN decides whether MIG can be managed.
	d.migDenied = d.migDenied || resp.Unprivileged ||
		c.info.HasMIG && !fromNVML && lacksSysAdmin(d.opts.Root)
	if !fromNVML && c.GeometryFromNVML && c.Model.Key == model.Key {
		model = c.Model
		fromNVML = true // Keep the geometry that was learned while MIG was on.
	}

	// The scheduler keeps one geometry per model. If NVML has reported a different one for another GPU of this model,
	// it replaces this GPU's fallback. If both come from NVML and have MIG profiles, this GPU is disabled.
	for _, other := range d.cards {
		if other == c || other.geometry == nil || other.disabledReason != "" || // not another usable GPU
			other.Model.Key != model.Key || // a different model
			!other.GeometryFromNVML || sameGeometry(other.Model, model) { // nothing to learn from it
			continue
		}
		switch {
		case !fromNVML:
			model, fromNVML = other.Model, true
		case model.HasMIG() && other.Model.HasMIG():
			c.disabledReason = "its MIG profiles differ from those of GPU " + other.UUID + ", which has the same name and memory"
		}
	}

	if difference := diffFromBuiltin(model); fromNVML && difference != "" {
		d.opts.Log.Warn("the driver's MIG profiles differ from the built-in table, and are used",
			"model", model.Key, "difference", difference)
	}
	c.Model = model
	c.GeometryFromNVML = fromNVML
	c.geometry = gpu.NewGeometry(model)
}

func (d *Driver) listProfiles(ctx context.Context, c *card) protocol.Response {
	if !c.info.HasMIG {
		return protocol.Response{}
	}
	resp, err := d.nvml.call(ctx, protocol.Request{Op: protocol.OpProfiles, GPU: c.UUID})
	if err != nil {
		d.opts.Log.Warn("cannot list the MIG profiles of a GPU", "gpu", c.UUID, "err", err)
		resp.Unprivileged = isNVMLError(err, protocol.NoPermission)
	}
	return resp
}

// learnPeers adds to the NVLink peers of a GPU. Peers are never removed: the links are only switched
// off while a GPU is in MIG mode.
func (d *Driver) learnPeers(ctx context.Context, c *card) {
	if c.absent {
		return
	}
	resp, err := d.nvml.call(ctx, protocol.Request{Op: protocol.OpPeers, GPU: c.UUID})
	d.mu.Lock()
	defer d.mu.Unlock()
	// The reason is reported only if the GPU has no peers.
	c.noNVLinkReason = "NVML reports no NVLink connection to another GPU"
	if err != nil {
		c.noNVLinkReason = err.Error()
	}
	c.peers = slices.Compact(slices.Sorted(slices.Values(append(c.peers, resp.Peers...))))
}

func sameGeometry(a, b gpu.Model) bool {
	return a.MemoryUnits == b.MemoryUnits && a.ComputeSlices == b.ComputeSlices &&
		slices.EqualFunc(a.Profiles, b.Profiles, func(p, q gpu.Profile) bool {
			return p.ID == q.ID && p.MemoryMiB == q.MemoryMiB && sameShape(p, q)
		})
}

// claimGPUs applies --exclude and --adopt, and reads the initial state of the usable GPUs.
func (d *Driver) claimGPUs(ctx context.Context) error {
	if d.opts.KeepMIG && len(d.opts.Adopt) > 0 {
		return errors.New("--adopt and nvidia.adopt destroy MIG instances, which nvidia.keep_mig forbids: remove one of them")
	}
	for _, want := range slices.Concat(d.opts.Adopt, d.opts.Exclude) {
		wasKnown := slices.ContainsFunc(d.host.Forgotten, func(id string) bool { return strings.EqualFold(id, want) })
		if !wasKnown && !slices.ContainsFunc(d.gpus, func(c *card) bool { return c.matches(want) }) {
			return fmt.Errorf("there is no GPU %q to adopt or exclude: give an index or a UUID as nvidia-smi -L shows them", want)
		}
	}
	for _, c := range d.gpus {
		if slices.ContainsFunc(d.opts.Exclude, c.matches) {
			c.excluded = true
			c.disabledReason = "excluded by the configuration (--exclude)"
			c.disabledRemedy = "remove it from nvidia.exclude or --exclude, and restart gpupool"
		}
		if !c.absent && c.disabledReason == "" {
			if slices.ContainsFunc(d.opts.Adopt, c.matches) {
				d.destroyIdleInstances(ctx, c)
			}
			d.readInitialState(ctx, c) //nolint:errcheck // Observe tries again, and reports it
		}
		d.logClaim(c)
	}
	return d.saveMachine()
}

// readInitialState reads a GPU's state and detects a static MIG layout: one in which gpupool created none of the
// instances.
func (d *Driver) readInitialState(ctx context.Context, c *card) error {
	state, err := d.queryState(ctx, c)
	if err != nil {
		return err
	}
	static := len(state.GIs) > 0 && d.parts.onGPU(c.UUID).countForeign(state) == len(state.GIs)
	d.mu.Lock()
	defer d.mu.Unlock()
	c.state = state
	c.staticLayout = static
	return nil
}

// destroyIdleInstances implements --adopt: it destroys the GPU's unused MIG instances that are not allocated to a task.
func (d *Driver) destroyIdleInstances(ctx context.Context, c *card) {
	state, err := d.queryState(ctx, c)
	if err != nil {
		return
	}
	for i := range state.GIs {
		if g := &state.GIs[i]; len(g.Procs) == 0 && d.parts.onGPU(c.UUID).sliceOf(g, state) == nil {
			if err := d.destroyInstance(ctx, c.UUID, *g); err != nil {
				d.opts.Log.Warn("cannot remove a MIG instance from an adopted GPU", "gpu", c.UUID, "instance", g.ID, "err", err)
			}
		}
	}
}

func (d *Driver) logClaim(c *card) {
	log := d.opts.Log.With("gpu", c.UUID, "model", c.Model.Key)
	switch {
	case c.absent:
		log.Error("a GPU has disappeared")
	case c.disabledReason != "":
		log.Warn("a GPU is not used", "index", c.info.Index, "why", c.disabledReason)
	default:
		log.Info("a GPU is in the pool", "index", c.info.Index)
	}
}

// saveMachine writes machine.json.
func (d *Driver) saveMachine() error {
	d.saveMu.Lock()
	defer d.saveMu.Unlock()
	d.mu.Lock()
	d.host.GPUs = nil
	for _, c := range d.gpus {
		d.host.GPUs = append(d.host.GPUs, c.gpuRecord)
	}
	host := d.host
	d.mu.Unlock()
	return writeJSON(filepath.Join(d.opts.Dir, "machine.json"), host)
}

// matches reports whether an index or UUID from the configuration names the GPU.
func (c *card) matches(indexOrUUID string) bool {
	n, err := strconv.Atoi(indexOrUUID)
	return (err == nil && !c.absent && n == c.info.Index) || strings.EqualFold(indexOrUUID, c.UUID)
}

// addCard registers a GPU, which counts as absent until NVML describes it.
func (d *Driver) addCard(record gpuRecord) *card {
	c := &card{gpuRecord: record, absent: true}
	d.cards[c.UUID] = c
	d.gpus = append(d.gpus, c)
	return c
}
