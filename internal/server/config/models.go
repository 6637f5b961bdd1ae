package config

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/hub"
)

// checkModels validates the model definitions, except for whether they fit the GPUs.
func (c Config) checkModels() error {
	modelByName := map[string]string{} // maps each name and alias to its model
	for i, m := range c.Models {
		key := fmt.Sprintf("models[%d]", i)
		if name := strings.ToLower(m.Engine); slices.Contains(engine.Names(), name) { // Like other enums, it may be in any case.
			m.Engine = name
			c.Models[i].Engine = name
		}
		_, _, sloErr := m.Objectives()
		_, sizeErr := work.ParseGPUs(cmp.Or(m.GPUs, "1"))
		// An entry is either a model with a command, or a LoRA adapter of a base model. CheckForm validates both.
		hasDefinition := m.Base+m.Adapter+m.Source != "" || len(m.Command) > 0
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
			return keyErrorf(key+".command", "expected the program that runs model %s, such as [vllm, serve, …, --port, $PORT], or a source", m.Name)
		case hub.CheckSource(m.Source) != nil:
			return keyErrorf(key+".source", "%v", hub.CheckSource(m.Source))
		case sloErr != nil || sizeErr != nil:
			return keyErrorf(key, "%v", cmp.Or(sloErr, sizeErr))
		}
		for _, name := range append([]string{m.Name}, m.Aliases...) {
			if other := modelByName[name]; other != "" && other != m.Name {
				return keyErrorf(key, "%q is model %s already: give another name or alias", name, other)
			}
			modelByName[name] = m.Name
		}
	}
	return nil
}
