package serving

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/hub"
	"github.com/gpupool/gpupool/internal/models/inspect"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/sizing"
)

// described is a stored model with the properties derived from its command, its files and its engines'
// measurements.
type described struct {
	endpoint.Model
	stored  stored
	user    *work.User // of its engines, or of its base's; nil is the default
	kind    engine.Kind
	options engine.Options
	lesson  endpoint.LearnedMemory
	largest device // the largest GPU or slice that its workers can get

	files    files
	filesKey string
	reading  *fileRead // nil if the files cannot be read here
}

func digest(parts ...any) string {
	return fmt.Sprintf("%.8x", sha256.Sum256(fmt.Appendf(nil, "%#v", parts)))
}

// describe derives the properties that depend on neither other models nor the pool. base is nil except for an
// adapter.
func (s *Serving) describe(k stored, base *described) (d *described, err error) {
	d = &described{stored: k, Model: endpoint.Model{ModelSpec: k.ModelSpec}}
	if d.First, d.Next, err = k.Objectives(); err != nil {
		return nil, err
	}
	if err := k.CheckForm(); err != nil {
		return nil, work.Errorf(work.CodeInvalid, "model %s: %s", k.Name, err)
	}
	if k.Base != "" {
		return d, s.describeAdapter(d, base)
	}
	d.Engine, d.Key = cmp.Or(k.Engine, engine.Detect(k.Command)), k.Key
	if k.Revision == "" { // Earlier releases did not detect engines, and these may still be running.
		d.Engine = cmp.Or(k.Engine, "command")
	}
	if d.kind, err = engine.Find(d.Engine); err != nil {
		return nil, work.Errorf(work.CodeInvalid, "%s", err)
	}
	if k.FP8 {
		if d.Command, err = d.kind.WithFP8(k.Command); err != nil {
			return nil, work.Errorf(work.CodeInvalid, "model %s: %s", k.Name, err)
		}
	}
	d.options = d.kind.Options(d.Command, k.Env)
	if k.Parallel > d.options.Slots && d.kind.SlotsEnv != nil && !d.options.SplitContext {
		d.Env = append(d.kind.SlotsEnv(k.Parallel), k.Env...)
	}
	d.Slots, d.Demand = d.options.Slots, s.usage.requests(k.Name)
	task, err := apitype.TaskSpec{GPUs: cmp.Or(k.GPUs, fmt.Sprint(max(d.options.Devices, 1))), Command: k.Command, Env: k.Env}.Work()
	if err != nil {
		return nil, err
	}
	d.user, d.ReadSecrets = k.User, s.Machine.secretEnv
	d.Class, d.RunAs = s.share(endpoint.Class{Pool: cmp.Or(k.Pool, s.Pool), Image: k.Image, Request: task.Request, User: k.User, Network: k.Network})
	for _, text := range k.Volumes {
		volume, _ := work.ParseVolume(text) // CheckForm has parsed it.
		d.Class.Volumes = append(d.Class.Volumes, volume)
	}
	if err := containerOf(d.Class).Validate(); err != nil {
		return nil, err
	}
	d.files.err = modelfile.ErrNotLocal
	if d.options.Source != "" && s.canRead(d.Class) {
		s.read(d, d)
	}
	d.ContextLength = cmp.Or(k.ContextLength, d.contextTokens())
	return d, nil
}

// read fills in a model's file metadata. If that is not cached, it starts a background read and marks the model as
// unready. base is the model whose engines serve it.
func (s *Serving) read(d, base *described) {
	d.filesKey = fmt.Sprint(d.Name, "\x00", d.stored.Revision, base.stored.Revision, base.user)
	d.reading = s.files.get(d.filesKey, func() (f files) {
		q := inspect.Request{User: s.Machine.userOf(base.user), Dir: base.Dir, Env: s.engineEnv(base.stored),
			Source: base.options.Source, Revision: base.options.Revision, Adapter: d.Adapter}
		f.Files, f.err = q.Run(context.Background(), s.Machine.Executable)
		if f.err == nil && d != base && base.kind.GGUF != (f.Adapter.Format == modelfile.GGUF) {
			f.err = fmt.Errorf("%s is in format %s, which %s cannot load: llama.cpp takes a GGUF file, other engines a PEFT directory", d.Adapter, f.Adapter.Format, base.Engine)
		}
		return f
	})
	d.files = d.reading.result()
	if errors.Is(d.files.err, errReading) {
		d.Unready = errReading.Error()
	}
}

// complete adds the properties that depend on the pool's GPUs, and on the model's adapters or base.
func (s *Serving) complete(d described, base *described, lora engine.LoRA) *described {
	if base != nil {
		d.Class = base.Class
		d.Seal()
		return &d
	}
	d.LoRA = lora
	s.applyLearned(&d)
	d.chooseGPUs(s.devices(d.Class))
	// A reload would leave the old model's adapters on the new weights.
	if d.files.Family != "" && d.options.Template != "" && d.LoRA.Slots == 0 && len(d.options.StaticAdapters) == 0 {
		d.Family = digest(d.files.Family, d.options.Template, d.Env, d.Health, d.Dir, d.StopCommand, d.Identity(), d.Class.String(), d.Parallel, d.Memory.Share, d.Memory.LimitMiB)
		d.Weights = d.files.Path
	}
	d.Seal()
	return &d
}

// canRead reports whether the engines of a class see the same files as this server.
func (o *Options) canRead(c endpoint.Class) bool {
	return !o.Remote && cmp.Or(c.Image, o.Machine.DefaultImage) == ""
}

// engineEnv is the part of an engine's environment that says where its Hugging Face cache is.
func (s *Serving) engineEnv(k stored) []string {
	home, _ := s.Machine.home(k.User, false)
	return slices.Concat([]string{"HOME=" + home}, hub.Inherited(os.Environ()), k.Env)
}

// contextTokens is the longest context that the engine will accept, or 0 if only the engine can tell.
func (d *described) contextTokens() int {
	if d.kind.SharedContext || d.options.AutoContext { // Without -c it shortens its context to fit.
		return d.options.KVTokens
	}
	return cmp.Or(max(d.options.ContextTokens, 0), d.files.ContextTokens)
}

func (d *described) sizing() sizing.Input {
	return sizing.Input{Kind: d.kind, Options: d.options, Files: d.files.Info, GPUs: d.Class.Request.GPUs, Parallel: d.Parallel}
}

// estimate builds the memory model from the files, the command, the declared size and earlier measurements.
func (d *described) estimate(v device) cost.Model {
	m, r := d.sizing().Estimate(v.sliceMiB), d.Class.Request
	m.AdaptersMiB = m.AdapterSlotsMiB(d.LoRA.Rank)
	m.MeasuredMiB = d.lesson.MeasuredMiB
	m.MinKVMiB = d.lesson.MinKVMiB
	m.MaxKVMiB = d.lesson.MaxKVMiB
	m.BusyTokens = d.lesson.BusyTokens
	switch {
	case d.stored.GPUs == "":
	case r.Milli > 0:
		m.Share = float64(r.Milli) / 1000
	case r.GPUs == 0 && r.GPUMemMiB > 0:
		m.LimitMiB = r.GPUMemMiB
	default: // whole GPUs, or all of a MIG instance
		m.Share = 1
	}
	return m
}

// describeAdapter fills in an adapter.
func (s *Serving) describeAdapter(d, base *described) error {
	k := d.stored
	switch {
	case base == nil:
		return work.Errorf(work.CodeNotFound, "adapter %s needs the base model %q, and there is no model of that name with an engine: add it first", k.Name, k.Base)
	case !base.kind.Adapters:
		able := engine.NamesWhere(func(k engine.Kind) bool { return k.Adapters })
		return work.Errorf(work.CodeInvalid, "adapter %s needs an engine that loads LoRA adapters (%s or %s), and %s has engine %s",
			k.Name, strings.Join(able[:len(able)-1], ", "), able[len(able)-1], base.Name, base.Engine)
	}
	d.files.err = modelfile.ErrNotLocal
	if s.canRead(base.Class) {
		s.read(d, base)
	}
	// The engine's name for it cannot be guessed by other tenants, and changes when it is added again.
	d.AdapterID = "adapter-" + digest(k.Key, k.Revision)
	d.Engine = base.Engine
	d.Class = base.Class
	d.First = base.First
	d.Next = base.Next
	d.user = base.user
	d.ContextLength = cmp.Or(d.ContextLength, base.ContextLength)
	if len(d.Tenants) == 0 {
		d.Tenants = base.Tenants
	}
	if err := d.files.fault(); err != nil && base.kind.AdaptersAtStart {
		return work.Errorf(work.CodeInvalid, "adapter %s: %s", k.Name, err) // It would keep the base from starting.
	}
	return nil
}
