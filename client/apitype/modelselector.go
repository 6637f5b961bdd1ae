package apitype

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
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
		return fmt.Errorf("expected at most %d models in targets and split together, got %d: leave some out", MaxTargets, len(all))
	}
	for i, name := range all {
		switch {
		case name == "":
			return errors.New("expected the name of a model as a target, got an empty one")
		case name == s.Name || slices.Contains(s.Aliases, name):
			return fmt.Errorf("%q names the selector itself, and a selector cannot be a target: name a model that has an engine", name)
		case slices.Contains(all[:i], name):
			return fmt.Errorf("the target %q is named twice: name it once", name)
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
			return fmt.Errorf("expected a share of 0 to 100 percent for %q in the split, got %d: give one in that range", name, share)
		}
		sum += share
	}
	if sum > 100 {
		return fmt.Errorf("expected the split's shares to add up to at most 100 percent, got %d: lower them; the targets get the rest", sum)
	}
	return nil
}

// TargetCount counts the requests that a selector has given to one of its targets, and those that went past it.
type TargetCount struct {
	Model    string           `json:"model" doc:"As the selector names it"`
	Requests int64            `json:"requests" doc:"Requests that ended with this target"`
	Skips    map[string]int64 `json:"skips,omitempty" doc:"Requests that another target got instead, by reason"`
}

// ModelSkip says why one of a selector's targets did not answer a request.
type ModelSkip struct {
	Model  string `json:"model" doc:"As the selector names it"`
	Reason string `json:"reason" doc:"A code; docs/selectors.md lists them" example:"slow"`
}

// ModelSkips lists the skips of one request.
type ModelSkips []ModelSkip

// String returns text such as "new: failing, big: slow".
func (all ModelSkips) String() string {
	parts := make([]string, len(all))
	for i, s := range all {
		parts[i] = s.Model + ": " + s.Reason
	}
	return strings.Join(parts, ", ")
}
