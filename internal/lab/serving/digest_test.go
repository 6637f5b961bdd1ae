package serving

import (
	"fmt"
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// digest is a hash of a sequence of numbers. It is FNV-1a with words for bytes, and a shift that lets high bits count.
type digest uint64

func (d *digest) add(words ...int64) {
	for _, w := range words {
		*d = (*d ^ digest(w)) * 1099511628211
		*d ^= *d >> 32
	}
}

func (d *digest) addText(all ...string) {
	for _, text := range all {
		d.add(int64(len(text)))
		for _, c := range text {
			d.add(int64(c))
		}
	}
}

func (d digest) String() string { return fmt.Sprintf("%08x", uint32(d)) }

// recorder hashes a scheduler's commands with their times. It leaves out messages, so that rewording one changes nothing.
type recorder struct {
	scheduler
	cluster *cluster
	digest
	moves int // engines that ended for a move or a resize, after the warm-up
}

func watchCommands(p *pool) *recorder {
	r := &recorder{scheduler: p.sched, cluster: p.cluster}
	p.sched = r
	return r
}

func (r *recorder) Step(now work.Time, ev event.Event) []event.Command {
	out := r.scheduler.Step(now, ev)
	for _, c := range out {
		r.add(int64(now))
		switch c := c.(type) {
		case event.DispatchRequest:
			r.add(int64(c.Request), int64(c.Worker))
			r.addText(c.Engine)
		case event.SetEngineState:
			r.add(int64(c.Worker), c.GPUMiB, c.KVMiB, c.OffloadMiB, int64(c.FirstDevice), int64(c.DeviceCount))
			r.addText(c.EngineName, string(c.State), c.ReloadFrom, fmt.Sprint(c.Busy, c.ToDisk))
		case event.RejectRequest:
			r.add(int64(c.Request), int64(c.RetryAfter))
			r.addText(string(c.Reason.Code))
		case event.Transition:
			r.add(int64(c.Worker), int64(c.Phase))
			r.addText(c.EngineName, c.Code)
			if c.Phase == phase.Stopped && (c.Code == event.Moved || c.Code == event.Resized) && r.cluster.isMeasuring() {
				r.moves++
			}
		case event.SetDesiredWorkers:
			r.add(int64(c.Workers), int64(c.Spare))
			r.addText(c.Class)
		default:
			r.addText(fmt.Sprint(c))
		}
	}
	return out
}

// floatingPoint tells apart the processors and compilers whose arithmetic differs. Some fuse a multiplication with an
// addition, and package math has assembly for some.
func floatingPoint() string {
	var d digest
	rng := rand.New(rand.NewPCG(1, 1))
	for range 1000 {
		x, y := 10*rng.Float64(), rng.NormFloat64()
		for _, result := range []float64{x*y + 0.1, math.Exp(y), math.Exp2(y), math.Expm1(y), math.Log(x), math.Pow(x, y), math.Sin(x)} {
			d.add(int64(math.Float64bits(result)))
		}
	}
	return d.String()
}

// pollAsModelsCommand reads all that the endpoint reads for "gpupool models", the metrics and the web UI.
func (p *pool) pollAsModelsCommand(now work.Time) {
	s := p.control
	s.Needs(now)
	s.NeededReplicas()
	s.StoredDemands()
	for _, l := range s.Ledgers() {
		for _, e := range l.Engines {
			s.StartProgress(now, l.Worker, e.Name)
			s.HasHealthyPeer(l.Worker, e.Name)
			s.IsResident(l.Worker, e.Name)
		}
	}
	for i := range p.traffic.Models {
		name := engineName(i)
		s.Memory(name)
		s.Rollout(name)
		s.RolloutWaits(name)
		s.OnlyEvacuates(name)
		s.OnlyResizes(name)
		s.ShutOutBy(name)
		s.Retiring(name)
	}
}

func TestPollingChangesNoCommand(t *testing.T) {
	t.Parallel()
	for name, gpus := range map[string]int{"team-mixed": 4, "autoscaled-team": 64, "office-even-480": 8} {
		var digests []string
		for _, every := range []time.Duration{0, 7 * time.Second} {
			traffic, c, _ := rowNamed(name).Generate(1)
			traffic.Until = traffic.From + 15*time.Minute
			p := newPool(traffic, gpus, c, teamObjectives)
			commands := watchCommands(p)
			if every > 0 {
				p.observeEvery(-time.Minute, every, p.pollAsModelsCommand)
			}
			p.run()
			digests = append(digests, commands.String())
		}
		t.Logf("%s: %s alone, and %s while polled", name, digests[0], digests[1])
		unittest.Equal(t, name, digests[1], digests[0])
	}
}
