package serving

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/revision"
	"github.com/gpupool/gpupool/internal/site"
)

const publishInterval = 3 * time.Second

// Digest identifies the models of a configuration file, so that a reader of that file can tell whether the server has
// applied it.
func Digest(models []apitype.ModelSpec) string {
	hash := sha256.New()
	for _, spec := range models {
		_ = json.NewEncoder(hash).Encode(spec) // The journal stores the same JSON.
	}
	return fmt.Sprintf("%x", hash.Sum(nil))
}

// publishDeclared keeps the site informed of the configured models, if it can show them.
func (s *Serving) publishDeclared(ctx context.Context) {
	cluster, ok := s.Pods.(interface{ ModelPublisher() site.ModelPublisher })
	if !ok {
		return
	}
	publisher := cluster.ModelPublisher()
	lastDigest := ""
	for ticks := time.Tick(publishInterval); ; {
		// Right after a reload, the endpoint may still report the failure of the entry that was replaced.
		if models := s.declared(); models.Digest != lastDigest {
			lastDigest = models.Digest
		} else if err := publisher.Publish(ctx, models); err != nil {
			s.Log.Debug("cannot publish the state of the configured models", "err", err)
		}
		select {
		case <-ctx.Done():
			return
		case <-ticks:
		}
	}
}

func (s *Serving) declared() site.DeclaredModels {
	file := s.reloader.configured()
	out := site.DeclaredModels{Digest: Digest(file.Models), Problems: map[string]string{}}
	if err := file.Refused[""]; err != nil {
		out.Problems["without a name"] = err.Error()
	}
	stored := s.store.all()
	for _, m := range s.Models("", false /* includeSpec */) {
		def := catalog.Find(stored, m.ID)
		if m.Problem != "" {
			out.Problems[m.ID] = m.Problem
		} else if def != nil && def.FromConfig && def.NeedsEngine() { // The others have nothing to start.
			s.addDeclared(&out, def, m)
		}
	}
	return out
}

// addDeclared lists a stored model, unless its latest revision works.
func (s *Serving) addDeclared(out *site.DeclaredModels, def *catalog.Model, m apitype.Model) {
	isPreparing, failure := s.preparer.outcome(def)
	failure = cmp.Or(failure, startFailure(def, m))
	noNode := ""
	if served := s.endpoint.Catalogue().Find(def.Name, ""); served != nil {
		noNode = s.adviser.WhyNoNode(served)
	}

	switch {
	case failure != "":
		out.Problems[m.ID] = failure
	case noNode != "" && !s.isAutoscaled(): // An autoscaler may still add such a node.
		out.Problems[m.ID] = noNode
	case def.History.Latest().State != revision.Untried: // It has been tried, and nothing failed.
	case isPreparing || isAboutToServe(m):
		out.Starting = append(out.Starting, m.ID)
	case m.State == string(phase.Cold) && m.Reason != "" && noNode == "":
		// No request waits, so the reason is a failure, such as its worker's.
		out.Problems[m.ID] = m.Reason
	default:
		out.Untried = append(out.Untried, m.ID)
	}
}

// startFailure says why a model's latest revision did not start, or returns "". A replica's failure counts only while
// the model has no other that runs.
func startFailure(def *catalog.Model, m apitype.Model) string {
	failure := def.History.Latest().Failure
	if m.Revision != nil {
		failure = cmp.Or(failure, m.Revision.Failure)
	}
	if m.State == string(phase.Cold) {
		for _, replica := range m.Copies {
			failure = cmp.Or(failure, replica.Why)
		}
	}
	return failure
}

// isAboutToServe reports whether something under way will show if a model works: a start, a request or a rollout.
func isAboutToServe(m apitype.Model) bool {
	for _, replica := range m.Copies {
		if replica.Changes == string(phase.Awake) {
			return true
		}
	}
	isRollingOut := m.Revision != nil && m.Revision.State == "rolling_out"
	return m.Loading || m.Waiting > 0 || isRollingOut
}
