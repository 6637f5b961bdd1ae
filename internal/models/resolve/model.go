package resolve

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/cachescope"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/sizing"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

// Model is a resolved model: one with engines of its own, a LoRA adapter of such a model, a remote model or a selector.
// It is immutable: many goroutines share it, and package archtest refuses an assignment to its fields outside this package.
//
// An adapter has no engines, so of Scheduling it has only its base model's class, and nothing of Launching. A selector
// has only its ModelSpec, and a remote model only Routing.
type Model struct {
	Routing
	Scheduling Scheduling
	Launching  Launching

	Basis
}

// Routing is what the gateway needs to accept a request, and to pass it on.
type Routing struct {
	// ModelSpec is the definition, with Engine and ContextLength filled in. An adapter has the tenants of its base. Command,
	// Env and Dir are empty, because those that count are in Launching.
	apitype.ModelSpec
	cachescope.Rules

	UnreadyReason string // why it cannot be started now, or ""
	FilesReason   string // for operators, it names the files that have not responded, or are too large
	Unprepared    bool   // it has no command yet or can never fit, so the scheduler does not know it

	TTFTLimit time.Duration // time-to-first-token SLO
	ITLLimit  time.Duration // inter-token latency SLO

	Previous *Model // while this revision is on trial, the last one that worked
	Unproven bool   // this revision has never answered

	AnsweredRoute string // on which this revision has answered, or ""
	ListedKind    string // as said, as learned or else as guessed; see apitype.Model
	ListedContext int    // likewise
	ParserNote    string // see engine.Kind.ParserNote

	AdapterID   string            // the engines' name for an adapter
	Media       engine.MediaRules // of its command
	OwnAdapters []engine.Adapter  // that its command loads
}

// Scheduling is what decides where and when a model runs. The scheduler gets its event.Model.
type Scheduling struct {
	event.Model

	Workers    Class    // Model.Class is derived from it
	GPUKinds   []string // the GPU models that those workers can get
	GPUIndexes []int    // the GPUs that each of them has, if there is no choice
	AsksForCPU bool     // its command keeps a part of it off the GPUs
}

// Launching is what starts a model's engines. A worker gets its protocol.Engine, with the state and the size that the
// scheduler has chosen.
type Launching struct {
	protocol.Engine

	WeightsDir     string               // for loading its weights into the engine of another model of its family
	AllPauseChecks protocol.PauseChecks // on all kinds of GPUs
}

// Basis is what the three parts were derived from. Checks and advice read it.
type Basis struct {
	Stored     catalog.Model // with the command for its source
	EngineKind engine.Kind
	Options    engine.Options // of its command
	Files      Files
	Learned    catalog.LearnedMemory // as far as it applies to this launch

	Device   Device        // the largest GPU or slice that its workers can get
	HostGPUs int           // of a single server; 0 in a cluster, which may get larger hosts
	Spread   sizing.Spread // zero unless its engine splits layers

	TriesAdapters bool // its launch is on trial for new adapters, so they take the blame for a failure
	IsWrapped     bool // its worker must reach into a container or a script
	IsTooLarge    bool // see withholdIfTooLarge

	known catalog.Learned // Learned as it is stored
}

// AsAdapter is the adapter as its engines know it, or the zero value for a model with engines of its own.
func (m *Routing) AsAdapter() engine.Adapter {
	return engine.Adapter{Name: m.AdapterID, Path: m.Adapter}
}

// EngineName is the model whose engines serve this one.
func (m *Routing) EngineName() string { return cmp.Or(m.Base, m.Name) }

// AllowsTenant reports whether the model's own list admits a tenant. The tenant "" may use all.
func (m *Routing) AllowsTenant(tenant string) bool {
	return tenant == "" || m.IsFor(tenant)
}

// DecidesCacheSalt reports whether the model's definition sets or strips the salt, and so shares a cache on purpose.
func (m *Routing) DecidesCacheSalt() bool {
	_, isSet := m.SetParams[cachescope.SaltField]
	return isSet || slices.Contains(m.StripParams, cachescope.SaltField)
}

// KeepsSalts reports whether the salts of the requests to one of the model's names stay different.
func (m *Routing) KeepsSalts(name string) bool {
	_, isPreset := m.Presets[name][cachescope.SaltField]
	return !isPreset && !m.DecidesCacheSalt()
}

// NeedsSalt reports whether a remote model has several tenants, who must not share the remote's prefix cache.
func (m *Routing) NeedsSalt() bool {
	isOfOne := !m.IsOpen() && len(slices.Compact(slices.Clone(m.Tenants))) <= 1
	return m.IsRemote() && !isOfOne && !m.DecidesCacheSalt()
}

// UnsaltedAdvice is for a model with NeedsSalt whose remote takes no salt.
func (m *Routing) UnsaltedAdvice() string {
	return "the remote takes no " + cachescope.SaltField + ", so its tenants could confirm guesses of each other's prompts there: " +
		"give each tenant a model with a key of its own, or if they trust each other, add --param " + cachescope.SaltField + "=shared"
}

// IsPlainName reports whether a name is the model's own, or an alias that answers as that does.
func (m *Routing) IsPlainName(name string) bool {
	preset, own := m.Presets[name], m.Presets[m.Name]
	samePreset := len(preset)+len(own) == 0 || reflect.DeepEqual(preset, own)
	isAdapter := slices.ContainsFunc(m.OwnAdapters, func(a engine.Adapter) bool { return a.Name == name })
	return name == m.Name || slices.Contains(m.Aliases, name) && samePreset && !isAdapter
}

// UnpinFlags returns the flags of gpupool models set with which the model no longer stays awake.
func (m *Routing) UnpinFlags() string {
	var flags []string
	if m.Pinned {
		flags = append(flags, "--pinned=false")
	}
	if m.MinCopies > 0 {
		flags = append(flags, fmt.Sprint("--copies ", m.MaxCopies()))
	}
	return strings.Join(flags, " ")
}

// publicUnpin is the model's entry in work.Floor.Unpins, or "". Every job's owner may see that.
func (m *Routing) publicUnpin() string {
	if !m.StaysAwake() || !m.IsOpen() {
		return ""
	}
	return m.Name + " " + m.UnpinFlags()
}
