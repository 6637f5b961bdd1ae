package config

import (
	"cmp"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/hub"
)

// modelChecker returns the check of each model in turn. It leaves out whether the model fits the GPUs.
func modelChecker() func(string, *apitype.ModelSpec) error {
	modelByName := map[string]string{} // maps each name and alias to its model
	return func(key string, m *apitype.ModelSpec) error {
		if name := strings.ToLower(m.Engine); slices.Contains(engine.Names(), name) { // Like other enums, it may be in any case.
			m.Engine = name
		}
		_, _, sloErr := m.Objectives()
		_, sizeErr := work.ParseGPUs(cmp.Or(m.GPUs, "1"))
		// An entry is a model with a command, a LoRA adapter, a remote model or a selector. CheckForm validates each.
		hasDefinition := m.Base+m.Adapter+m.Source+m.URL+m.Patience != "" || len(m.Command)+len(m.AllTargets()) > 0
		switch {
		case m.Name == "":
			return keyErrorf(key+".name", "expected the name that requests use")
		case modelByName[m.Name] == m.Name:
			return keyErrorf(key+".name", "model %s is named twice", m.Name)
		case m.Engine != "" && !slices.Contains(engine.Names(), m.Engine):
			return keyErrorf(key+".engine", "expected %s or command, got %q", strings.Join(engine.Supported(), ", "), m.Engine)
		case hasDefinition && m.CheckForm() != nil:
			return keyErrorf(key, "%v", m.CheckForm())
		case !hasDefinition:
			return keyErrorf(key+".command", "expected the program that runs model %s, such as [vllm, serve, …, --port, $PORT], or a source, or a url", m.Name)
		case hub.CheckSource(m.Source) != nil:
			return keyErrorf(key+".source", "%v", hub.CheckSource(m.Source))
		case sloErr != nil || sizeErr != nil:
			return keyErrorf(key, "%v", cmp.Or(sloErr, sizeErr))
		}
		names := append([]string{m.Name}, m.Aliases...)
		for _, name := range names {
			if other := modelByName[name]; other != "" && other != m.Name {
				return keyErrorf(key, "%q is model %s already: give another name or alias", name, other)
			}
		}
		for _, name := range names {
			modelByName[name] = m.Name
		}
		return nil
	}
}
