package llamaswap

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/input"
	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// convertPeers makes a remote model of each model that a peer lists. As in llama-swap, its name is PEER/MODEL, and MODEL alone is
// an alias if nothing else has that name.
func (s section) convertPeers(root *input.Node) ([]*Model, error) {
	peers := child(root, "peers")
	if !peers.Null && peers.Kind != input.Mapping {
		return nil, peers.Errorf("peers: expected names, each with its proxy and models")
	}
	var all []*Model
	offers := map[string]int{}
	for _, e := range peers.Entries {
		for _, m := range s.convertPeer(e.Key.Text, e.Value) {
			offers[m.Spec.UpstreamName]++
			if m.Spec.Tenants = s.TenantsOf(m.Spec.Name); len(m.Spec.Tenants) == 0 {
				s.note("peers", `not imported: give --for with the tenants whose prompts may leave, such as "default"`)
				if m.Err != nil {
					s.note("peers", "%s", m.Err)
				}
				continue
			}
			if s.byName[m.Spec.Name] != nil {
				m.Err = e.Key.Errorf("%s already names another model of this file: rename one of them", m.Spec.Name)
			} else {
				s.byName[m.Spec.Name] = m
			}
			all = append(all, m)
		}
	}
	for _, m := range all {
		if short := m.Spec.UpstreamName; short != "" && offers[short] == 1 && s.byName[short] == nil && child(root, "selectors", short).Null {
			m.Spec.Aliases, s.byName[short] = []string{short}, m
		}
		// A peer's setParamsByID adds no names.
		maps.DeleteFunc(m.Spec.Presets, func(name string, _ map[string]any) bool {
			return name != m.Spec.Name && !slices.Contains(m.Spec.Aliases, name)
		})
	}
	return all, nil
}

// catalogRule matches the entries of a peer's models that select from its own list.
var catalogRule = lazyregexp.New(`^(add|remove)(\s|$)`)

// convertPeer returns a peer's models. If its settings cannot be read, it returns one model with the error.
func (s section) convertPeer(id string, n *input.Node) (models []*Model) {
	var proxy, key string
	var listed []string
	var shared apitype.ModelSpec
	setting := "peers." + id
	err := cmp.Or(s.decode(n, setting+".", map[string]any{"proxy": &proxy, "apiKey": &key, "models": &listed, "filters": nil}),
		s.readFilters(child(n, "filters"), &shared))
	if err == nil && proxy == "" {
		err = n.Errorf("%s: expected a proxy, which is the peer's URL", setting)
	}
	if err != nil {
		return []*Model{{Spec: apitype.ModelSpec{Name: id}, Err: err}}
	}
	shared.URL, shared.Aliases = strings.TrimRight(proxy, "/")+"/v1", nil
	if key != "" {
		shared.Secrets = []string{secretOf(id, shared.URL)}
	}
	hasRules, seen := len(listed) == 0, map[string]bool{}
	for _, name := range listed {
		if name = strings.TrimSpace(name); catalogRule().MatchString(name) {
			hasRules = true
		} else if !seen[name] {
			seen[name] = true
			m := &Model{Spec: shared, Key: key}
			m.Spec.Name, m.Spec.UpstreamName, m.Spec.Presets = id+"/"+name, name, maps.Clone(shared.Presets)
			models = append(models, m)
		}
	}
	if hasRules {
		s.note(setting+".models", "only models that are listed by name are imported, since each may cost money: list the others too")
	}
	return models
}

var notInVariable = lazyregexp.New(`[^A-Z0-9]+`)

// secretOf names the secret with a peer's key. The name depends on the URL, so that a model which an earlier import has left at
// another URL never gets the new key.
func secretOf(id, url string) string {
	sum := sha256.Sum256([]byte(id + " " + url))
	return fmt.Sprintf("PEER_%.32s_%X", notInVariable().ReplaceAllString(strings.ToUpper(id), "_"), sum[:4])
}
