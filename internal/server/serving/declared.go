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
		} else if def != nil && def.FromConfig {
			s.addDeclared(&out, def, m)
		}
	}
	return out
}

// addDeclared lists a stored model, unless its latest revision works.
func (s *Serving) addDeclared(out *site.DeclaredModels, def *catalog.Model, m apitype.Model) {
	latest := def.History.Latest()
	isCold := m.State == string(phase.Cold)
	isStarting, failure := s.preparer.outcome(def)
	isStarting = isStarting || m.Loading || m.Waiting > 0
	failure = cmp.Or(failure, latest.Failure)
	if m.Revision != nil {
		failure = cmp.Or(failure, m.Revision.Failure)
		isStarting = isStarting || m.Revision.State == "rolling_out"
	}
	for _, replica := range m.Copies {
		isStarting = isStarting || replica.Changes == string(phase.Awake)
		if isCold {
			failure = cmp.Or(failure, replica.Why)
		}
	}
	noNode := ""
	if served := s.endpoint.Catalogue().Find(def.Name, ""); served != nil {
		noNode = s.whyNoNode(served)
	}

	switch {
	case failure != "":
		out.Problems[m.ID] = failure
	case noNode != "" && !s.isAutoscaled():
		out.Problems[m.ID] = noNode
	case latest.State != revision.Untried:
	case isStarting:
		out.Starting = append(out.Starting, m.ID)
	case isCold && m.Reason != "" && noNode == "": // No request waits, so the reason is a failure, such as its worker's.
		out.Problems[m.ID] = m.Reason
	default:
		out.Untried = append(out.Untried, m.ID)
	}
}
