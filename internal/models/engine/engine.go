// Package engine knows each kind of inference engine: how to read and extend its command line, how to protect it with
// a key, how it sleeps and wakes, and how it loads adapters and weights. Each call costs a few small HTTP requests.
//
// It starts no processes and keeps no state; package worker does both.
//
// To add an engine, describe it as a [Kind] in a file of its own, and list it in kinds. The API, the configuration
// and the command line take the names from that list, and no other package compares them.
package engine

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/models/modelfile"
)

// Kind is a kind of engine. A nil function means that the kind cannot do that.
type Kind struct {
	Name       string
	Program    string // its executable, by which it is detected in a command and found in PATH
	Install    string // a command that installs it
	HealthPath string // path that answers 200 once the engine is ready
	PingPath   string // path that shows sooner than HealthPath that a ready engine does not hang, or ""

	// Static capabilities, assumed before an engine has run. Abilities holds what a running engine reports.
	CanSetKVSize     bool // gpupool can choose the size of its KV cache
	PreallocatesKV   bool // it takes its whole KV cache at start, however few requests it has
	MustFitGPU       bool // it fails to start, rather than spill to host memory, if its weights and context do not fit
	CanSleep         bool // it can free its GPU memory without exiting
	Python           bool // see cost.Model
	SupportsLoRA     bool
	LoRAFixedAtStart bool // it serves only the adapters that were in LoRA.All when it started
	GGUF             bool // its models and adapters are GGUF files, not Hugging Face directories
	FP8              bool // it takes --quantization fp8
	SharedContext    bool // all requests share one context, which is its KV cache
	SplitsExperts    bool // an MoE model's experts are sharded across its data-parallel replicas
	QuickStart       bool // it compiles nothing, so start time is the time to read the weights

	// The options that error messages suggest for using more GPUs and for shortening the context.
	TensorParallelOption, ContextOption string

	// SplitsLayers says that it spreads a model over whichever GPUs it sees, by their free memory, and may run the rest on
	// the CPU.
	SplitsLayers bool

	Dialect   Dialect
	Isolation Isolation

	// KVSetup describes how the engine caches sliding-window attention layers on GPUs with deviceMiB of memory. A
	// deviceMiB of 0 stands for a large GPU.
	KVSetup func(o Options, deviceMiB int64) modelfile.KVSetup

	// Layout is the checkpoint format that the engine prefers when a model ships several.
	Layout modelfile.Layout

	// SlotsEnv returns the environment variables that make the engine run n requests at a time. It is set for kinds
	// whose default is too low.
	SlotsEnv func(n int) []string

	// embeddingEnv returns the variables that make the engine embed, unless its options do. It is set for kinds that do not
	// find that out from the model's files.
	embeddingEnv func(f flags, env []string, files modelfile.Info) []string

	// Configure finishes the setup of a ready engine, before it gets requests.
	Configure func(ctx context.Context, c *Client, started Command) error

	// Inspect queries a ready engine's abilities. An ability that cannot be confirmed is reported as absent.
	Inspect func(ctx context.Context, c *Client, started Command) Abilities

	// Sleep frees the engine's GPU memory, and Wake takes it back. Running requests survive only with
	// Abilities.CanSleepMidRequest.
	Sleep, Wake Switch

	// SleepToDisk is Sleep without a copy of the weights. WakeWeights, Reload and Wake, in that order, undo it. SGLang
	// has neither, because an option at its start decides whether all its sleeps keep a copy.
	SleepToDisk, WakeWeights Switch

	// CountRequests counts the requests that are running or queued. Only kinds that sleep need it.
	CountRequests func(ctx context.Context, c *Client) (int, error)

	// Usage reads the engine's load from one scrape of its metrics. It fails if they lack the KV cache's gauge.
	Usage func(ctx context.Context, c *Client) (Usage, error)

	// LoadAdapter makes an adapter usable in an awake engine, under the proposed ID if the engine lets gpupool choose.
	// It returns the ID that selects the adapter.
	LoadAdapter   func(ctx context.Context, c *Client, a LoadedAdapter) (id string, err error)
	UnloadAdapter func(ctx context.Context, c *Client, id string) error

	// Reload replaces the weights of an idle engine that has memory for them. "" reads the present ones again.
	Reload func(ctx context.Context, c *Client, weights string) error

	// TryLoader reads the present weights again, with another loader than the engine's own.
	TryLoader func(ctx context.Context, c *Client, loader string) error

	entrypoint      []string // the start of its command, which its images imply
	tritonBackend   string   // its attention backend that needs no CUDA toolkit
	kernelAdvice    string   // continues KernelAdvice
	adapterPaths    []string // the APIs that honour SetTarget; nil means all
	progressMetrics []string // see Client.Progress

	hostTablesMiB func(modelfile.Tables) int64 // those that it keeps in host memory by default

	// The hooks after isModule are the kind-specific parts of Options, Compose, Prepare and SetTarget.
	isModule     func(word string) bool // recognises the Python modules that stand for Program
	parseOptions func(f flags, env []string) Options
	compose      func(c *Command, r Recipe)
	prepare      func(c *Command, s Setup) error
	setTarget    func(fields map[string]json.RawMessage, servedName string, adapter *LoadedAdapter)

	// hasOneKeySource says that --api-key replaces gpupool's key. llama.cpp accepts both.
	hasOneKeySource bool
}

// Switch puts an engine to sleep, or wakes it.
type Switch func(ctx context.Context, c *Client, abilities Abilities) error

// ErrSleepRefused says that an engine cannot sleep with the requests that it has now. It goes on serving them.
var ErrSleepRefused = errors.New("it refuses to sleep")

// Dialect lists an engine's deviations from OpenAI's API that the gateway compensates for.
type Dialect struct {
	OwnedBy string // owned_by in its /v1/models; identifies it behind a shell or in a container

	UnnumberedEvents bool // the events of /v1/responses lack their sequence numbers and indexes
	RerankV1Only     bool // it has Cohere's API under the older path only
	StreamsTimings   bool // its streams end with token counts, whether or not usage was requested
}

// DialectOf returns the dialect of an engine, by its kind or by the owner of a model that it lists.
func DialectOf(kind, ownedBy string) Dialect {
	for _, k := range kinds() {
		if k.Name == kind || ownedBy != "" && k.Dialect.OwnedBy == ownedBy {
			return k.Dialect
		}
	}
	return Dialect{}
}

// Abilities is what a running engine was found to be able to do.
type Abilities struct {
	Version            string
	CanSleep           bool
	CanSleepMidRequest bool // it sleeps with requests in flight, and finishes them after it wakes
	CanReloadWeights   bool
	Preempts           bool     // see Kind.Preempts
	CanRestOnDisk      bool     // see Kind.SleepToDisk
	CanTryLoader       bool     // see Kind.TryLoader
	Models             []string // model and adapter names that it already serves

	BOS string // must begin a raw prompt, because its tokenizer does not add it; see Client.MissingBOS

	CopiesOnce bool   // its later sleeps copy only what has changed
	StockSleep string // why they do not, if its kind could
}

// kinds is the one list of engines. Where several could serve a model, the first that is installed does.
func kinds() []Kind { return []Kind{vLLM(), sgLang(), llamaCPP(), anyCommand()} }

// Find finds a kind by its name.
func Find(name string) (Kind, error) {
	for _, k := range kinds() {
		if k.Name == name {
			return k, nil
		}
	}
	return Kind{}, fmt.Errorf("unknown engine %q: use one of %s", name, strings.Join(Names(), ", "))
}

// Names lists the kinds.
func Names() []string { return NamesWhere(func(Kind) bool { return true }) }

// Supported lists the kinds that gpupool knows by their program, which is all but "command".
func Supported() []string { return NamesWhere(Kind.IsKnown) }

// NamesWhere lists the kinds that have a property.
func NamesWhere(has func(Kind) bool) (names []string) {
	for _, k := range kinds() {
		if has(k) {
			names = append(names, k.Name)
		}
	}
	return names
}

// IsKnown reports whether gpupool knows the engine's program and its options, unlike those of kind "command".
func (k Kind) IsKnown() bool { return k.Program != "" }

// isProgram reports whether a word of a command names this engine.
func (k Kind) isProgram(word string) bool {
	return filepath.Base(word) == k.Program && !strings.Contains(word, "=") || k.isModule != nil && k.isModule(word)
}

// anyCommand is the kind for any other program with a health endpoint. The API key is passed in API_KEY; enforcing it
// is up to the program.
func anyCommand() Kind {
	return Kind{
		Name:       "command",
		HealthPath: "/health",
		prepare: func(c *Command, s Setup) error {
			c.addEnv("API_KEY=" + s.Key)
			c.disableUsageStats() // It may be vLLM behind a shell.
			return nil
		},
	}
}

// versionAtLeast compares the first two numbers of a version such as 0.35.0rc1. An unreadable version is too old.
func versionAtLeast(version string, major, minor int) bool {
	first, rest, _ := strings.Cut(version, ".")
	second, _, _ := strings.Cut(rest, ".")
	gotMajor, err1 := strconv.Atoi(first)
	gotMinor, err2 := strconv.Atoi(second)
	return err1 == nil && err2 == nil && (gotMajor > major || gotMajor == major && gotMinor >= minor)
}
