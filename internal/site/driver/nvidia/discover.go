package nvidia

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// discover asks NVML for the GPUs, their MIG geometry and their NVLink peers. It changes nothing.
func (d *Driver) discover(ctx context.Context) error {
	hi, err := d.lib.call(ctx, protocol.Request{Op: protocol.OpHello})
	if isFault(err, protocol.LibraryNotFound, protocol.DriverNotLoaded) && len(d.host.GPUs) == 0 {
		return fmt.Errorf("%w: %w", ErrNone, err)
	}
	if err != nil {
		return explain("cannot initialize NVML", err)
	}
	got, err := d.lib.call(ctx, protocol.Request{Op: protocol.OpCount})
	if err != nil {
		return explain("cannot count the GPUs", err)
	}
	d.version, d.count = *hi.Versions, got.Count
	if d.count == 0 && len(d.host.GPUs) == 0 {
		return ErrNone
	}
	d.o.Log.Info("NVML is initialized", "driver", d.version.Driver, "nvml", d.version.NVML, "gpus", d.count)
	for _, k := range d.host.GPUs {
		d.cards[k.UUID] = &card{known: k, absent: true}
	}
	for i := range d.count {
		if failed := d.addGPU(ctx, i); failed != nil {
			d.o.Log.Error("cannot identify a GPU", "index", i, "err", failed)
			err = failed
			if !isFault(failed, protocol.GPULost) {
				d.health.unidentified = failed
			}
		}
	}
	if len(d.host.GPUs) == 0 {
		return fmt.Errorf("cannot identify any of the %d GPUs: %w; see nvidia-smi", d.count, err)
	}
	for _, k := range d.host.GPUs {
		d.learnGeometry(ctx, d.cards[k.UUID])
		d.learnPeers(ctx, d.cards[k.UUID])
	}
	for _, k := range d.host.GPUs { // a later GPU of the same model may have listed its profiles
		if c := d.cards[k.UUID]; !c.Settled {
			d.learnGeometry(ctx, c)
		}
	}
	return nil
}

// addGPU adds the GPU of an NVML index. It tries several times, because a GPU that is not
// identified stays out of service until the next start.
func (d *Driver) addGPU(ctx context.Context, index int) error {
	describe := protocol.Request{Op: protocol.OpDescribe, Index: index}
	got, err := d.lib.call(ctx, describe)
	for tries := 1; tries < looksFailed && err != nil && ctx.Err() == nil; tries++ {
		got, err = d.lib.call(ctx, describe)
	}
	if err != nil {
		return err
	}
	g := *got.GPU
	c := d.cards[g.UUID]
	if c == nil {
		c = &card{known: known{UUID: g.UUID, Name: g.Name}}
		d.cards[g.UUID] = c
		d.host.GPUs = append(d.host.GPUs, c.known)
	}
	if g.MemoryMiB == 0 {
		// NVML reports none. Assume what it had before, else that of its model if the name is known,
		// else the host's, which an integrated GPU such as the GB10 shares.
		g.MemoryMiB = cmp.Or(c.Model.MemoryMiB, memoryByName(g.Name), d.host.MemMiB)
		g.Unified = g.Unified && memoryByName(g.Name) == 0
	}
	c.at, c.absent = g, false
	return nil
}

// learnGeometry sets the model of a GPU. Where NVML gives no usable MIG profiles, the built-in table
// stands in until it does.
func (d *Driver) learnGeometry(ctx context.Context, c *card) {
	if c.absent {
		c.geo = gpu.NewGeometry(c.Model)
		return
	}
	got := d.listProfiles(ctx, c)
	if _, inTable := builtin(c.at); c.at.NoMemory != "" && !inTable && len(got.Profiles) > 0 { // the host's memory was assumed
		c.at.MemoryMiB = slices.MaxFunc(got.Profiles, func(a, b protocol.Profile) int { return cmp.Compare(a.MemoryMiB, b.MemoryMiB) }).MemoryMiB
	}
	m, settled, err := modelOf(c.at, got.Profiles)
	if err != nil {
		d.o.Log.Warn("the driver's MIG profiles are inconsistent and are ignored", "gpu", c.UUID, "err", err)
		m, settled, _ = modelOf(c.at, nil) // without profiles there is nothing to be inconsistent
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.denied = d.denied || got.Unprivileged || c.at.HasMIG && !settled && lacksSysAdmin(d.o.Root)
	if !settled && c.Settled && c.Model.Key == m.Key {
		m, settled = c.Model, true // from a time when MIG was on
	}
	for _, other := range d.cards {
		if other == c || other.geo == nil || other.why != "" || other.Model.Key != m.Key || !other.Settled || sameGeometry(other.Model, m) {
			continue
		}
		switch {
		case !settled:
			m, settled = other.Model, true
		case m.HasMIG() && other.Model.HasMIG():
			c.why = "its MIG profiles differ from those of GPU " + other.UUID + ", which has the same name and memory"
		}
	}
	if why := differs(m); settled && why != "" {
		d.o.Log.Warn("the driver's MIG profiles differ from the built-in table, and are used", "model", m.Key, "difference", why)
	}
	c.Model, c.Settled, c.geo = m, settled, gpu.NewGeometry(m)
}

func (d *Driver) listProfiles(ctx context.Context, c *card) protocol.Response {
	if !c.at.HasMIG {
		return protocol.Response{}
	}
	got, err := d.lib.call(ctx, protocol.Request{Op: protocol.OpProfiles, GPU: c.UUID})
	if err != nil {
		d.o.Log.Warn("cannot list the MIG profiles of a GPU", "gpu", c.UUID, "err", err)
		got.Unprivileged = isFault(err, protocol.NoPermission)
	}
	return got
}

// learnPeers adds to the NVLink peers of a GPU. Peers are never removed: the links are only switched
// off while a GPU is in MIG mode.
func (d *Driver) learnPeers(ctx context.Context, c *card) {
	if c.absent {
		return
	}
	got, err := d.lib.call(ctx, protocol.Request{Op: protocol.OpPeers, GPU: c.UUID})
	d.mu.Lock()
	defer d.mu.Unlock()
	c.noLinks = "NVML reports no NVLink connection to another GPU"
	if err != nil {
		c.noLinks = err.Error()
	}
	c.peers = slices.Compact(slices.Sorted(slices.Values(append(c.peers, got.Peers...))))
}

func sameGeometry(a, b gpu.Model) bool {
	return a.Units == b.Units && a.Slices == b.Slices && slices.EqualFunc(a.Profiles, b.Profiles, func(p, q gpu.Profile) bool {
		return p.Name == q.Name && p.ID == q.ID && p.Units == q.Units && p.Compute == q.Compute && p.Max == q.Max && p.MemoryMiB == q.MemoryMiB && slices.Equal(p.Starts, q.Starts)
	})
}

// claim applies --exclude and --adopt, and takes a first look at the other GPUs.
func (d *Driver) claim(ctx context.Context) error {
	for _, want := range slices.Concat(d.o.Adopt, d.o.Exclude) {
		if !slices.ContainsFunc(d.host.GPUs, func(k known) bool { return d.cards[k.UUID].is(want) }) {
			return fmt.Errorf("there is no GPU %q to adopt or exclude: give an index or a UUID as nvidia-smi -L shows them", want)
		}
	}
	for _, k := range d.host.GPUs {
		c := d.cards[k.UUID]
		if slices.ContainsFunc(d.o.Exclude, c.is) {
			c.why = "excluded by the configuration (--exclude)"
		}
		if !c.absent && c.why == "" {
			if slices.ContainsFunc(d.o.Adopt, c.is) {
				d.destroyIdleInstances(ctx, c)
			}
			d.firstLook(ctx, c) //nolint:errcheck // Observe tries again, and reports it
			c.Given = true
		}
		d.logClaim(c)
	}
	return d.saveMachine()
}

// firstLook finds out whether a GPU has a static MIG layout.
func (d *Driver) firstLook(ctx context.Context, c *card) error {
	l, err := d.look(ctx, c)
	if err != nil {
		return err
	}
	static := len(l.GIs) > 0 && d.parts.on(c.UUID).countForeign(l) == len(l.GIs)
	d.mu.Lock()
	defer d.mu.Unlock()
	c.last, c.static = l, static
	return nil
}

// destroyIdleInstances removes the instances that others created on an adopted GPU, unless they are in use.
func (d *Driver) destroyIdleInstances(ctx context.Context, c *card) {
	l, err := d.look(ctx, c)
	if err != nil {
		return
	}
	for i := range l.GIs {
		if g := &l.GIs[i]; len(g.Procs) == 0 && d.parts.on(c.UUID).pieceOf(g, l) == nil {
			if err := d.destroy(ctx, c.UUID, *g); err != nil {
				d.o.Log.Warn("cannot remove a MIG instance from an adopted GPU", "gpu", c.UUID, "instance", g.ID, "err", err)
			}
		}
	}
}

func (d *Driver) logClaim(c *card) {
	log := d.o.Log.With("gpu", c.UUID, "model", c.Model.Key)
	switch {
	case c.absent:
		log.Error("a GPU has disappeared")
	case c.why != "":
		log.Warn("a GPU is not used", "index", c.at.Index, "why", c.why)
	default:
		log.Info("a GPU is in the pool", "index", c.at.Index)
	}
}

// saveMachine stores what was learned about the GPUs.
func (d *Driver) saveMachine() error {
	d.saving.Lock()
	defer d.saving.Unlock()
	d.mu.Lock()
	for i, k := range d.host.GPUs {
		d.host.GPUs[i] = d.cards[k.UUID].known
	}
	host := d.host
	host.GPUs = slices.Clone(host.GPUs)
	d.mu.Unlock()
	return putFile(filepath.Join(d.o.Dir, "machine.json"), host)
}

// is reports whether an index or UUID from the configuration names the GPU.
func (c *card) is(word string) bool {
	n, err := strconv.Atoi(word)
	return err == nil && !c.absent && n == c.at.Index || strings.EqualFold(word, c.UUID)
}
