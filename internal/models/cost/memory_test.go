package cost

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

const h100MiB = 81559

func TestSize(t *testing.T) {
	// Qwen3-8B: 36 layers of 8 KV heads of 128 dimensions, so 144 KiB a token.
	qwen := Model{WeightsMiB: 15667, KVBytesPerToken: 144 << 10, ContextTokens: 40960, CanSetKVSize: true, CanSleep: true, Python: true}
	for _, c := range []struct {
		name      string
		change    func(*Model)
		awake, kv int64
	}{
		{"the full context sets the floor", func(*Model) {}, 25382, 5875},
		{"a short context leaves a quarter of the GPU", func(m *Model) { m.ContextTokens, m.WeightsMiB = 4096, 14000 }, 20389, 2549},
		{"parallel requests get room", func(m *Model) { m.Parallel = 64 }, 37939, 18432},
		{"a whole GPU leaves room for sleepers", func(m *Model) { m.DeclaredShare = 1 }, 55664, 36157},
		{"a declared size is filled", func(m *Model) { m.DeclaredLimitMiB = 30 << 10 }, 30720, 11213},
		{"the user's share wins", func(m *Model) { m.UserGPUMemoryFraction = 0.9 }, 73403, 0},
		{"the user's KV cache wins", func(m *Model) { m.UserKVMiB = 10 << 10 }, 29747, 0},
		{"a measurement replaces the estimate", func(m *Model) { m.MeasuredMiB = 17000 }, 22875, 5875},
		{"two GPUs halve weights and cache, and add NCCL", func(m *Model) { m.Devices, m.ContextTokens = 2, 256<<10 }, 31497, 18800},
		{"unknown files need the GPU alone", func(m *Model) { *m = Model{CanSetKVSize: true} }, 0, 8192},
		{"an opaque command is not sized", func(m *Model) { *m = Model{MeasuredMiB: 900} }, 900, 0},
	} {
		m := qwen
		c.change(&m)
		if got := m.Size(h100MiB, Usable(h100MiB)); got.AwakeMiB != c.awake || got.KVMiB != c.kv {
			t.Errorf("%s: got %d MiB awake with %d of KV cache, want %d and %d", c.name, got.AwakeMiB, got.KVMiB, c.awake, c.kv)
		}
	}
}

// TestSizeProperties: an engine is never sized beyond its GPU, and gets its full context wherever that fits.
func TestSizeProperties(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for range 10_000 {
		device := 4096 + rng.Int64N(200<<10)
		m := Model{WeightsMiB: 1 + rng.Int64N(150<<10), KVBytesPerToken: rng.Int64N(1 << 20), ContextTokens: rng.IntN(200_000), Devices: rng.IntN(5),
			Parallel: rng.IntN(3) * 50, DeclaredShare: float64(rng.IntN(3)) / 2, KVDemandTokens: rng.IntN(2) << 20, CanSetKVSize: true}
		capacity := Usable(device)
		got := m.Size(device, capacity)
		if got.AwakeMiB > capacity || got.KVMiB < m.RequiredKVMiB() {
			t.Fatalf("%+v on %d MiB: %+v", m, device, got)
		}
		if m.BaseMiB()+m.RequiredKVMiB() <= capacity && (got.KVMiB < m.FullContextKVMiB() || got.AwakeMiB < m.BaseMiB()+got.KVMiB) {
			t.Fatalf("%+v on %d MiB cannot hold its context: %+v", m, device, got)
		}
	}
}

func TestCacheTokens(t *testing.T) {
	windowed := Model{KVBytesPerToken: 100, ContextTokens: 5 * TypicalRequestTokens, ContextBytes: 3 * TypicalRequestTokens * 100}
	for length, want := range map[int]int{100: 100, 3 * TypicalRequestTokens: 2 * TypicalRequestTokens, 5 * TypicalRequestTokens: 3 * TypicalRequestTokens} {
		if got := windowed.CacheTokens(length); got != want {
			t.Errorf("a request of %d tokens takes %d of the cache, want %d", length, got, want)
		}
	}
}

func TestFits(t *testing.T) {
	const deviceMiB = 24 << 10
	for _, c := range []struct {
		name string
		m    Model
		want bool
	}{
		{"weights and overhead", Model{WeightsMiB: 16000}, true},
		{"within the user's share", Model{WeightsMiB: 16000, UserGPUMemoryFraction: 0.5}, false},
		{"a long context", Model{WeightsMiB: 16000, ContextTokens: 128 << 10, KVBytesPerToken: 128 << 10}, false},
		{"the same with sliding windows", Model{WeightsMiB: 16000, ContextTokens: 128 << 10, KVBytesPerToken: 128 << 10, ContextBytes: 2 << 30}, true},
	} {
		unittest.Equal(t, c.name, c.m.Fits(deviceMiB), c.want)
	}
}

func TestEstimatesFollowTheKindOfModel(t *testing.T) {
	unittest.Equal(t, "a small encoder", Model{WeightsMiB: 100, NoKV: true}.BaseMiB(), 100+AsleepOverheadMiB+612)
	unittest.Equal(t, "tokens of an unread model", Model{}.Tokens(1024), 0)
	m := Model{WeightsMiB: 1000, KVBytesPerToken: 1 << 20, MaxTokens: 512, CanSetKVSize: true, CanSleep: true, Python: true}
	got := m.Size(h100MiB, h100MiB)
	unittest.Equal(t, "a cache that cannot use more", got.KVMiB, 512)
	unittest.Equal(t, "host memory", got.HostMiB, pythonMiB+1000)

	one, two := Model{WeightsMiB: 61 << 10}.ExpectedTimes(), Model{WeightsMiB: 61 << 10, Devices: 2}.ExpectedTimes()
	if one.Start.Round(time.Second) != 2*time.Minute || two.Start != one.Start || two.Wake >= one.Wake {
		t.Errorf("got %+v on one GPU and %+v on two; want the published start of a 32B model on both, and a faster wake on two", one, two)
	}
}

func TestCopyOnceSleep(t *testing.T) {
	m := Model{WeightsMiB: referenceMiB}
	for stock, want := range map[time.Duration]int64{m.ExpectedTimes().Sleep: 112, MeasuredSwitch / 2: 190, time.Millisecond: 1} {
		unittest.Equal(t, "milliseconds instead of "+stock.String(), m.CopyOnceSleep(stock).Milliseconds(), want)
	}
}

func TestCopyOnceWakeChecksEachGPUsWeights(t *testing.T) {
	m := Model{WeightsMiB: 40 << 10, Devices: 2}
	unittest.Equal(t, "wake", m.CopyOnceWake(time.Second), 1020*time.Millisecond)
}

func TestShareKeepsItsCapacityWhenAJobAllocates(t *testing.T) {
	for availableMiB, want := range map[int64]int64{24218: 21938, 24218 - 2048: 21938, 12000: 11895} {
		if got := UsableOfShare(22500, availableMiB); got != want {
			t.Errorf("with %d MiB available, engines may use %d, want %d", availableMiB, got, want)
		}
	}
}
