package serving

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/stats"
	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/layout"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/shorten"
)

const (
	addEvery      = 4 * time.Minute
	adviceSettles = 15 * time.Minute
	adviceWatched = 10 * time.Minute
)

// adviceRun is a small server that gets its models one by one, each with steady traffic from then on.
type adviceRun struct {
	*pool
	gpus        int
	definitions []event.Model
	added       int
	swaps       int // in the last adviceWatched
}

func drawAdviceRun(seed uint64) *adviceRun {
	rng := rand.New(rand.NewPCG(seed, 125))
	r := &adviceRun{gpus: oneOf(rng, 1, 1, 2, 2, 3)}
	costs := ClusterConfig{GPU: readCatalogue().GPUs[oneOf(rng, "L40S", "L40S", "H100-80GB", "A100-40GB")], HostMiB: 512 << 10}
	count := r.gpus + 1 + rng.IntN(2)
	length := time.Duration(count)*addEvery + adviceSettles + adviceWatched
	traffic, arrivals := &Traffic{From: leadIn, Timeout: ClientTimeout}, stats.NewRand(seed, 7)
	for i := range count {
		shape := oneOf(rng, [3]float64{7.5, 36, 262144}, [3]float64{15, 32, 131072}, [3]float64{15.3, 36, 40960},
			[3]float64{22.8, 40, 131072}, [3]float64{6, 28, 131072}, [3]float64{27.5, 40, 40960})
		files := modelfile.Describe(map[string]any{
			"num_hidden_layers": shape[1], "max_position_embeddings": shape[2],
			"num_attention_heads": 32., "num_key_value_heads": 8., "head_dim": 128.,
		})
		files.Path, files.WeightsMiB = engineName(i), int64(shape[0]*1024)
		m := profile(0)
		sized, _, _ := modelFromFiles(apitype.ModelSpec{Name: files.Path, Source: files.Path, Engine: "vllm"}, files, costs, Measured{})
		m.Name, m.Memory, m.Engine, m.MaxBatch = files.Path, sized.Memory, sized.Engine, maxSeqs
		m.Engine.HasFewRequests = true
		m.Pinned = i == 0 && seed%2 == 0
		traffic.Models = append(traffic.Models, m)
		from := time.Duration(i) * addEvery
		for _, req := range workload.Chat.Draw(arrivals, oneOf(rng, 0.02, 0.05, 0.2), length-from) {
			req.At, req.Model, req.Next = req.At+leadIn+from+time.Second, i, nil
			req.Prompt, req.Output = min(req.Prompt, 2000), min(req.Output, 300)
			traffic.Requests = append(traffic.Requests, req)
		}
	}
	workload.SortByTime(traffic.Requests)
	r.pool = newPool(traffic, r.gpus, costs, teamObjectives)
	r.definitions, r.inbox, r.sched = r.inbox[0].(event.ModelsChanged).All, nil, r
	for i := range count {
		r.after(leadIn+time.Duration(i)*addEvery, func() {
			r.added++
			r.publish()
		})
	}
	r.startFault = func(c event.SetEngineState) (string, float64) {
		r.workers[c.Worker].engines[c.EngineName].launch = r.definitions[parseNumericName(event.ModelOf(c.EngineName))].Launch
		return "", 1
	}
	return r
}

func (r *adviceRun) publish() {
	r.post(event.ModelsChanged{All: slices.Clone(r.definitions[:r.added])})
}

func (r *adviceRun) lastAdded() time.Duration {
	return leadIn + time.Duration(len(r.definitions)-1)*addEvery
}

func (r *adviceRun) Next() work.Time { return r.control.Next() }

func (r *adviceRun) Step(now work.Time, ev event.Event) []event.Command {
	out := r.control.Step(now, ev)
	for _, c := range out {
		x, ok := c.(event.Transition)
		if ok && x.Code == event.GPUMemory && now > epoch.Add(r.lastAdded()+addEvery+adviceSettles) {
			r.swaps++
		}
	}
	return out
}

// follow runs the printed commands, a minute later.
func (r *adviceRun) follow(tokens int, models []int) {
	for n, i := range models {
		r.after(time.Minute+time.Duration(n)*time.Second, func() {
			d := &r.definitions[i]
			d.Memory, d.Launch = r.traffic.Models[i].Engine.Resize(d.Memory, tokens), "shorter"
			r.publish()
		})
	}
}

// size is a model's footprint with a context of at most so many tokens. 0 stands for the one that it has.
func (r *adviceRun) size(model, tokens int) int64 {
	m := r.traffic.Models[model]
	if tokens > 0 && m.Engine.CanShortenTo(tokens) {
		m.Memory = m.Engine.Resize(m.Memory, tokens)
	}
	return m.Memory.Size(r.costs.deviceMiB(), cost.Usable(r.costs.deviceMiB())).AwakeMiB
}

// advise asks for advice as models add does, for the last model.
func (r *adviceRun) advise() (tokens int, changed []int) {
	sharing := layout.Sharing{Slots: r.gpus, CapacityMiB: cost.Usable(r.costs.deviceMiB())}
	for i, d := range r.definitions {
		sharing.Models = append(sharing.Models, layout.Sharer{MiB: r.size(i, 0), Pinned: d.Pinned})
	}
	for slot, l := range r.control.Ledgers() {
		for _, e := range l.Engines {
			m := &sharing.Models[parseNumericName(e.Model)]
			m.Slot, m.HeldMiB = slot, e.AwakeMiB
		}
	}
	for _, tokens := range shorten.Lengths() {
		var shorterMiB []int64
		for i := range r.definitions {
			shorterMiB = append(shorterMiB, r.size(i, tokens))
		}
		if changed, _ := sharing.Shorten(len(r.definitions)-1, shorterMiB); changed != nil {
			return tokens, changed
		}
	}
	return 0, nil
}

// TestSharingAdviceEndsTheSwaps follows the advice of models add under steady traffic. Every other server has a pin.
func TestSharingAdviceEndsTheSwaps(t *testing.T) {
	t.Parallel()
	var followed, ended []uint64
	for seed := range uint64(50) {
		r := drawAdviceRun(seed)
		isAdvised, inUse := false, map[*simWorker]bool{}
		r.after(r.lastAdded()-1, func() {
			tokens, changed := r.advise()
			isAdvised = changed != nil
			r.follow(tokens, changed)
		})
		r.after(r.lastAdded()+addEvery+adviceSettles, func() {
			for _, e := range r.engines {
				inUse[e.worker] = true
			}
		})
		score := r.run()
		if r.swaps > 0 && len(inUse) < r.gpus {
			t.Errorf("seed %d: models swap on %d of %d GPUs", seed, len(inUse), r.gpus)
		}
		if isAdvised {
			followed = append(followed, seed)
		}
		if isAdvised && r.swaps == 0 && score.Failed == 0 {
			ended = append(ended, seed)
		}
	}
	if 10*len(ended) < 9*len(followed) {
		t.Errorf("the advice ended the swaps on servers %v, of %v", ended, followed)
	}
	for _, seed := range []uint64{0, 4, 8, 10, 18, 20, 24, 25, 29, 35, 40, 46} { // The advice of 0.10.0 was true on these.
		if !slices.Contains(ended, seed) {
			t.Errorf("seed %d: want advice that ends the swaps", seed)
		}
	}
}
