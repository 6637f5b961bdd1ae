package serving

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/exemptions"
)

// drawnDays is two days of an ordinary server.
type drawnDays struct {
	office
	shiftsEvery time.Duration // the models' ranks are shuffled
	llamaShare  float64       // of the models
	pinned      bool          // the first model is
	sizeError   float64       // the scheduler's first estimates are wrong by up to this share

	traffic *Traffic
	costs   ClusterConfig

	opponentFailed int // requests that the better baseline failed
}

func drawDays(rng *rand.Rand, seed uint64) (d drawnDays) {
	d.gpu, d.gpus = oneOf(rng, "H100-80GB", "A100-80GB", "A100-40GB", "L40S", "RTX-4090", "RTX-4090", "L4"), oneOf(rng, 1, 1, 2, 2, 3, 4, 8)
	d.hostGiB = int64(d.gpus) * oneOf[int64](rng, 16, 32, 48, 64, 128)
	d.contextTokens = oneOf(rng, 8192., 16384)
	d.reloadPerGiB = time.Duration(oneOf(rng, 170, 447, 447, 800, 2000)) * time.Millisecond
	d.days = workload.OfficeDays{Requests: math.Round(100 * math.Pow(50, rng.Float64()))}
	d.shiftsEvery, d.llamaShare = oneOf(rng, 0, 3*time.Hour), oneOf(rng, 0, 0, 0, 0.3, 1)
	d.pinned, d.sizeError = rng.IntN(4) == 0, oneOf(rng, 0, 0, 0.2)
	keys := strings.Fields("ocr 3b 4b 7b 8b 9b 12b 14b 27b 27b/2 8b8 9b8 8b4 14b4 26a4b oss20 oss120")
	for n := 2 + rng.IntN(min(6*d.gpus, 24)); n > 0; {
		one := d.office
		one.models, one.days.Requests = oneOf(rng, keys...), 1
		if t, c, _ := one.generate(seed); t.Models[0].Memory.Fits(c.GPU.MiB) && t.Models[0].devices() <= d.gpus {
			d.models += one.models + " "
			n--
		}
	}
	d.traffic, d.costs, _ = d.generate(seed)
	d.traffic.Models[0].Pinned = d.pinned
	for i := range d.traffic.Models {
		if rng.Float64() < d.llamaShare {
			d.traffic.Models[i].useLlamaCpp()
		}
	}
	var ranks []int
	for i, period := 0, time.Duration(-1); d.shiftsEvery > 0 && i < len(d.traffic.Requests); i++ {
		r := &d.traffic.Requests[i]
		if r.At/d.shiftsEvery != period {
			period, ranks = r.At/d.shiftsEvery, rng.Perm(len(d.traffic.Models))
		}
		r.Model = ranks[r.Model]
	}
	return d
}

func (d drawnDays) String() string {
	return fmt.Sprintf("%d %s, %d GiB, %s/GiB, %.0f a day, shifts %s, llama.cpp %g, pinned %t, error %g: %s",
		d.gpus, d.gpu, d.hostGiB, d.reloadPerGiB, d.days.Requests, d.shiftsEvery, d.llamaShare, d.pinned, d.sizeError, d.models)
}

// failsForMemory tells a scheduler that each failure is for lack of GPU memory.
type failsForMemory struct{ scheduler }

func (s failsForMemory) Step(now work.Time, ev event.Event) []event.Command {
	if report, ok := ev.(event.EngineObserved); ok {
		report.OutOfMemory = report.Failure != ""
		ev = report
	}
	return s.scheduler.Step(now, ev)
}

// pool returns a server whose engines fail if they were given less memory than they need.
func (d drawnDays) pool(rng *rand.Rand, o Objectives) *pool {
	p := newPool(d.traffic, d.gpus, d.costs, o)
	known := p.inbox[0].(event.ModelsChanged).All
	for i := range known {
		known[i].Memory.WeightsMiB += int64(float64(known[i].Memory.WeightsMiB) * d.sizeError * (2*rng.Float64() - 1))
	}
	p.sched = failsForMemory{p.sched}
	p.startFault = func(c event.SetEngineState) (string, float64) {
		e := p.workers[c.Worker].engines[c.EngineName]
		for _, g := range e.gpus {
			free := e.worker.DeviceMiB - e.spec.Memory.BaseMiB() - c.KVMiB
			for _, x := range g.engines {
				free -= x.gpuMiB
			}
			if free < 0 {
				return "CUDA out of memory", 0.7
			}
		}
		return "", 1
	}
	return p
}

// drawWithOpponent draws until a baseline can hold the catalogue, and returns the better baseline's good requests.
func drawWithOpponent(rng *rand.Rand, seed uint64, o Objectives) (d drawnDays, best float64, mustSwap bool, redrawn int) {
	for ; ; redrawn++ {
		d = drawDays(rng, seed)
		for i, baseline := range []Policy{Static, LRU} {
			if s := baseline(d.traffic, d.gpus, d.costs, o); !s.EndedEarly && s.Overcommits == 0 {
				if s.ClientSLO.Good > best {
					d.opponentFailed = s.Failed
				}
				best, mustSwap = max(best, s.ClientSLO.Good), i == 1 && best == 0
			}
		}
		if best > 0 {
			return d, best, mustSwap, redrawn
		}
	}
}

// TestNeverWorseOverDays compares gpupool, from cold and from the first request, with the better of static placement and
// LRU, which begin warm and know the loads. GPUPOOL_SEED selects other servers, and GPUPOOL_RUNS their number.
func TestNeverWorseOverDays(t *testing.T) {
	t.Parallel()
	hosttest.Long(t)
	seeds := drawnSeeds(t, 40)
	n := len(seeds)
	o := Objectives{TTFT: teamObjectives.TTFT, ITL: teamObjectives.ITL}
	var losses []float64
	var swapping, redrawn, knownLosses, overcommitted int
	for _, seed := range seeds {
		rng := rand.New(rand.NewPCG(seed, 54))
		d, best, mustSwap, others := drawWithOpponent(rng, seed, o)
		p := d.pool(rng, o)
		v := watchInvariants(p)
		s := p.run()
		if s.Overcommits > 0 && d.sizeError != 0 {
			overcommitted++
			t.Logf("seed %d is exempt: with wrong sizes, engines exceeded the usable memory %d times", seed, s.Overcommits)
		}
		if s.EndedEarly || s.Overcommits > 0 && d.sizeError == 0 {
			t.Errorf("seed %d: stuck: %t; out of memory %d times: %v", seed, s.EndedEarly, s.Overcommits, d)
		}
		var knownLoss string
		if loss := best - s.ClientSLO.Good; loss > 0.02 {
			t.Logf("seed %d: %.1f %% good against %.1f %%, %d failed: %v", seed, 100*s.ClientSLO.Good, 100*best, s.Failed, d)
			if _, listed := exemptions.Seed(t, seed); listed {
				knownLoss = fmt.Sprintf("good requests are behind the opponent's: %.1f points", 100*loss)
				knownLosses++
			}
		}
		judge(t, seed, violations(v.violation, moreFailures(s.Failed, d.opponentFailed), knownLoss), d)
		if mustSwap {
			swapping++
		}
		losses, redrawn = append(losses, best-s.ClientSLO.Good), redrawn+others
	}
	slices.Sort(losses)
	within, _ := slices.BinarySearch(losses, 0.02)
	better, _ := slices.BinarySearch(losses, -0.02)
	t.Logf("%d of %d servers are within 2 points, %d are over 2 better, and the worst loses %.1f; %d must swap; no baseline could hold %d others",
		within, n, better, 100*losses[n-1], swapping, redrawn)
	exemptions.UsePercent(t, "days-losers", n-within-knownLosses, n)
	exemptions.Use(t, "days-worst-loss", 100*losses[n-1])
	useCounted(t, "overcommits-with-wrong-sizes", overcommitted)
}
