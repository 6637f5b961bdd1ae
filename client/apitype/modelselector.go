package apitype

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// MaxTargets is how many models a selector may name, in Targets and Split together.
const MaxTargets = 8

const defaultPatience = 5 * time.Second

// IsSelector reports whether other models answer the requests for this one.
func (s ModelSpec) IsSelector() bool { return len(s.Targets) > 0 }

// IsSelector reports whether other models answer the requests for this one.
func (m Model) IsSelector() bool { return len(m.Targets) > 0 }

// AllTargets returns the names in a selector's Targets, followed by the others in its Split.
func (s ModelSpec) AllTargets() []string {
	others := slices.DeleteFunc(slices.Sorted(maps.Keys(s.Split)), func(name string) bool { return slices.Contains(s.Targets, name) })
	return slices.Concat(s.Targets, others)
}

// ParsePatience returns a selector's Patience, or its default. It is negative for none.
func (s ModelSpec) ParsePatience() (time.Duration, error) {
	switch s.Patience {
	case "":
		return defaultPatience, nil
	case "none":
		return -1, nil
	}
	return parseDuration("patience", s.Patience)
}

// checkSelector leaves it to the server to check that the targets exist.
func (s ModelSpec) checkSelector() error {
	all := s.AllTargets()
	switch others := s.fieldsOtherThan("name", "aliases", "tenants", "unlisted", "targets", "patience", "split"); {
	case !s.IsSelector():
		return errors.New("patience and split are for a selector, which needs targets: give --targets, best first")
	case len(s.Command) > 0 || s.Source+s.Base+s.Adapter+s.URL != "":
		return errors.New("a selector has targets in place of a command, a source, a URL or an adapter: " +
			"add the model under another name, and then the selector with gpupool models add NAME --targets")
	case len(others) > 0:
		return fmt.Errorf("a selector has no engine or parameters of its own, so set %s on its targets", strings.Join(others, ", "))
	case len(all) > MaxTargets:
		return work.Invalidf("expected at most %d models in targets and split together, got %d: leave some out", MaxTargets, len(all)).In("targets")
	}
	for i, name := range all {
		switch {
		case name == "":
			return work.Invalidf("expected the name of a model as a target, got an empty one").In("targets")
		case name == s.Name || slices.Contains(s.Aliases, name):
			return work.Invalidf("%q names the selector itself, and a selector cannot be a target: name a model that has an engine", name).In("targets")
		case slices.Contains(all[:i], name):
			return work.Invalidf("the target %q is named twice: name it once", name).In("targets")
		}
	}
	_, badPatience := s.ParsePatience()
	return errors.Join(s.checkSplit(), badPatience)
}

func (s ModelSpec) checkSplit() error {
	sum := 0
	for _, name := range slices.Sorted(maps.Keys(s.Split)) {
		share := s.Split[name]
		if share < 0 || share > 100 {
			return work.Invalidf("expected a share of 0 to 100 percent for %q in the split, got %d: give one in that range", name, share).In("split")
		}
		sum += share
	}
	if sum > 100 {
		return work.Invalidf("expected the split's shares to add up to at most 100 percent, got %d: lower them; the targets get the rest", sum).In("split")
	}
	return nil
}
