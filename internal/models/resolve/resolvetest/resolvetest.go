// Package resolvetest makes models for tests. They come from the real Resolve.
package resolvetest

import (
	"reflect"
	"testing"

	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// Complete turns drafts into models. A draft has a ModelSpec, whose settings are really resolved. Its other fields stand for
// what a server would derive from files, hardware and history, and are kept.
func Complete(drafts ...resolve.Model) (all []*resolve.Model) {
	for _, draft := range drafts {
		all = append(all, complete(draft))
	}
	return all
}

func complete(draft resolve.Model) *resolve.Model {
	if !draft.HasEngines() { // These have no engines.
		draft.Scheduling.Class = draft.Scheduling.Workers.ForScheduler()
		return &draft
	}
	if draft.Command == nil {
		draft.Command = []string{"serve"}
	}
	m, err := resolve.Resolve(resolve.Inputs{
		Definition: catalog.Model{ModelSpec: draft.ModelSpec}, Facts: resolve.KnownFiles{}, Server: &resolve.Server{Hardware: resolve.KnownGPUs{}},
	})
	if err != nil {
		panic(err)
	}
	m.Routing = draft.Routing
	if m.Previous != nil {
		m.Previous = complete(*m.Previous)
	}
	x, l := &m.Scheduling, &m.Launching
	x.Memory, x.Workers, l.Launch = cost.Model{}, resolve.Class{}, ""
	overlay(x, &draft.Scheduling)
	overlay(l, &draft.Launching)
	x.Class, x.Times = x.Workers.ForScheduler(), resolve.ExpectedTimes(m.EngineKind, x.Memory)
	x.Launch, x.OnTrial, x.TTFT, x.ITL = l.Launch, m.Previous != nil, m.TTFTLimit, m.ITLLimit
	l.Probe.Unproven, l.Probe.OnTrial = m.Unproven, x.OnTrial
	return m
}

// overlay copies the fields that are set, also those of embedded structs.
func overlay[T any](to, from *T) {
	for _, f := range reflect.VisibleFields(reflect.TypeFor[T]()) {
		if value := reflect.ValueOf(from).Elem().FieldByIndex(f.Index); !f.Anonymous && !value.IsZero() {
			reflect.ValueOf(to).Elem().FieldByIndex(f.Index).Set(value)
		}
	}
}

// VLLM returns the inputs for a vLLM model with such files and options, on a server with one kind of GPU: an H100.
func VLLM(t *testing.T, name string, files modelfiletest.Spec, options ...string) resolve.Inputs {
	t.Helper()
	dir := modelfiletest.Write(t, t.TempDir(), files)
	info, err := modelfile.Read(dir, "", nil)
	if err != nil {
		t.Fatal(err)
	}
	return resolve.Inputs{
		Definition: catalog.Model{Name: name, Command: append([]string{"vllm", "serve", dir}, options...), Revision: "1"},
		Facts:      resolve.KnownFiles(info),
		Server:     &resolve.Server{Hardware: resolve.KnownGPUs{{Key: "H100", MemoryMiB: 81559}}},
	}
}

// Resolve resolves a model that must be valid.
func Resolve(t *testing.T, in resolve.Inputs) *resolve.Model {
	t.Helper()
	m, err := resolve.Resolve(in)
	if err != nil {
		t.Fatal(err)
	}
	return m
}
