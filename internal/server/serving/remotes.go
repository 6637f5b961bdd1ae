package serving

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/remote"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// Like a selector, a remote model has nothing to resolve. It is checked by asking the remote.

// checkRemote refuses a remote model that could not answer, or whose tenants would share a cache unasked.
func (rs *resolver) checkRemote(ctx context.Context, def *catalog.Model) error {
	facts, err := remote.New(def.ModelSpec, rs.readSecrets, nil).Check(ctx)
	m, rules := resolve.Routing{ModelSpec: def.ModelSpec}, facts.Isolation
	if isPooling(def.Kind) {
		rules.SaltsGeneration = rules.SaltsPooling
	}
	if err == nil && m.NeedsSalt() && !rules.SaltsGeneration {
		err = work.Invalidf("%s", m.UnsaltedAdvice()).In("tenants")
	}
	if err == nil {
		return nil
	}
	refusal := resolve.Invalid(def.Name, err)
	if failure, ok := errors.AsType[*remote.Error](err); ok && failure.IsAboutKey() {
		return refusal.In("secrets")
	}
	return refusal.In(cmp.Or(refusal.Field, "url"))
}

// beginsToNeedSalt reports whether a change of live fields needs checkRemote. No other may depend on the remote, which could be
// down just when a tenant must be shut out.
func beginsToNeedSalt(old, def *catalog.Model) bool {
	before, after := resolve.Routing{ModelSpec: old.ModelSpec}, resolve.Routing{ModelSpec: def.ModelSpec}
	return after.NeedsSalt() && !before.NeedsSalt()
}

// becomesRemote reports whether a change must name its tenants anew. Those of a model here were never asked to let prompts leave.
func becomesRemote(old, def *catalog.Model) bool { return def.IsRemote() && !old.IsRemote() }

// checkKeyStays keeps a change of the URL from sending one provider's key to another.
func checkKeyStays(old, def apitype.ModelSpec, u apitype.ModelUpdate) error {
	from, _ := old.BaseURL() // It is nil unless the model is remote.
	to, _ := def.BaseURL()   // As above.
	if from == nil || to == nil || len(def.Secrets) == 0 || from.Host == to.Host || slices.Contains(u.Fields, "secrets") {
		return nil
	}
	return work.Invalidf("model %s would send the key for %s to %s: name its secret with --secret, or give --unset secret",
		def.Name, from.Host, to.Host).In("url")
}

// narrowRemote applies the restrictions of an entry that is refused, and opens the model to nobody new.
func narrowRemote(def *catalog.Model, entry apitype.ModelSpec) {
	switch {
	case len(entry.Tenants) == 0:
	case def.IsOpen():
		def.Tenants = entry.Tenants
	default:
		def.Tenants = slices.DeleteFunc(slices.Clone(def.Tenants), func(tenant string) bool { return !entry.IsFor(tenant) })
	}
}

// remoteFit says what a remote model is, in the place of a model's memory needs.
func (s *Serving) remoteFit(def *catalog.Model) *apitype.ModelFit {
	whose := "tenant " + strings.Join(def.Tenants, ", ")
	if def.IsOpen() {
		whose = "every tenant"
	}
	text := fmt.Sprintf("It takes no GPU. Its requests, from %s, go to %s.", whose, def.URL)
	fit := &apitype.ModelFit{Summary: text, Brief: text}
	if r := s.endpoint.Catalogue().Remote(def.Name); r != nil {
		fit.Summary += fmt.Sprintf(" A selector expects its answers to begin after %s.", r.Outlook(time.Now()).Wait.Round(time.Millisecond))
	}
	return fit
}

// takesSalt returns apitype.Model.TakesSalt for one of a model's names.
func (s *Serving) takesSalt(name string) bool {
	all := s.endpoint.Catalogue()
	m := all.Find(name, "")
	switch {
	case m == nil || !m.KeepsSalts(name):
		return false
	case m.IsSelector():
		return !slices.ContainsFunc(m.AllTargets(), func(target string) bool { return all.FindTarget(target, "") != nil && !s.takesSalt(target) })
	case m.IsRemote():
		return all.Remote(m.Name).Known().PassesSaltsOn()
	}
	return m.Base == "" || s.takesSalt(m.Base)
}

// leavingWarnings names the keys whose prompts a selector may now send to a remote model.
func leavingWarnings(before, after []catalog.Model, keys iter.Seq[work.Token]) (warnings []string) {
	was, is := newKeyReach(before), newKeyReach(after)
	for i := range after {
		def := &after[i]
		for _, name := range def.AllTargets() {
			target := catalog.Owner(after, name)
			if target == nil || !target.IsRemote() {
				continue
			}
			gains := func(t work.Token) bool { return is.sendsOut(t, def.Name, target) && !was.sendsOut(t, def.Name, target) }
			if gained := nameTokens(keys, maxLeavingKeys, gains); gained != "" {
				warnings = append(warnings, fmt.Sprintf("selector %s may now send prompts to %s, from %s. "+
					"To keep a tenant's prompts here, run gpupool models set %s --for", def.Name, target.URL, gained, target.Name))
			}
		}
	}
	return warnings
}

const maxLeavingKeys = 20

// sendsOut reports whether a token's requests to a selector may go to a remote model's present URL.
func (r keyReach) sendsOut(t work.Token, selector string, to *catalog.Model) bool {
	def, own := catalog.Find(r.all, selector), catalog.Find(r.all, to.Name)
	tenant := t.Tenant
	if tenant == "" { // It is an operator's.
		tenant = "default"
	}
	mayCall := t.Role == work.RoleInference || t.Role.AtLeast(work.RoleTenant) && !t.ReadOnly
	if def == nil || own == nil || own.URL != to.URL || !own.IsFor(tenant) || !mayCall {
		return false
	}
	if len(t.Models) == 0 {
		t.Models = []string{selector}
	}
	return r.through(t, def, to.Name)
}
