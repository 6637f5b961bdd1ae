package resolve

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/models/cachescope"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

// launchID is the one definition of "the same engine": a digest of all that is fixed when one starts. Engines keep it
// across upgrades of the server, so it must not change for a definition that an earlier release could have.
func launchID(e protocol.Engine, c Class, files string) string {
	b, _ := json.Marshal([]any{ // It holds nothing that could fail.
		e.Kind, e.HealthPath, e.Dir, files, c, e.LoRA, e.RunAs,
		fmt.Sprintf("%q", [][]string{e.Command, e.Env, e.StopCommand, e.Secrets}),
	})
	return fmt.Sprintf("%.8x", sha256.Sum256(b))
}

// joinFamily lets one engine switch between the models that differ only in their weights, by reloading those. Models with
// adapters are excluded, because a reload would leave the old adapters on the new weights.
func (rm *Model) joinFamily() {
	l := &rm.Launching
	hasNoAdapters := l.LoRA.Slots == 0 && len(rm.Options.StaticAdapters) == 0
	if rm.Files.Family != "" && rm.Options.EngineSharingKey != "" && hasNoAdapters && !l.NoSleep && rm.Scheduling.FilesOn == nil {
		rm.Scheduling.Family, l.WeightsDir = rm.FamilyWith(l.Env, l.Secrets), rm.Files.Path
	}
}

// FamilyWith returns the family that the model would have with this environment and these secrets.
func (rm *Model) FamilyWith(env, secrets []string) string {
	shared, memory := rm.Launching.Engine, &rm.Scheduling.Memory
	shared.Command, shared.Env, shared.Secrets = []string{rm.Options.EngineSharingKey}, env, secrets
	id := launchID(shared, rm.Scheduling.Workers, rm.Files.Family)
	return catalog.Digest(id, rm.Parallel, memory.DeclaredShare, memory.DeclaredLimitMiB, shared.Texts)
}

// applyScopes keeps the callers of an engine that ignores a salt apart, unless the model shares its cache on purpose.
func (rm *Model) applyScopes() {
	kind, command, env := rm.EngineKind, rm.Launching.Command, rm.Launching.Env
	rm.Scopes = rm.Stored.Scopes
	// Files that cannot be read just now may be an encoder's, which has no cache. No new engine could load them, so a
	// separation that began now would only keep callers from the running one.
	isUnreadable := rm.Files.Err != nil && !errors.Is(rm.Files.Err, modelfile.ErrNotLocal)
	mustPostpone := isUnreadable && rm.Scopes.IsEmpty()
	rm.CachesPooling = !mustPostpone && kind.CachesPooling(command, env, rm.Files.Info)
	rm.MarksChats = kind.Isolation.NoRAMCache != ""
	rm.TracksScopes = rm.MarksChats || rm.CachesPooling
	if p := rm.Previous; p != nil { // Its engine may still answer.
		rm.MarksChats, rm.TracksScopes = rm.MarksChats || p.MarksChats, rm.TracksScopes || p.TracksScopes
	}
	if !rm.TracksScopes {
		return
	}
	rm.NeverPools = kind.NeverPools(command, env)
	rm.SharesDiskCache = engine.SharesDiskCache(command, env)
	if rm.SharesCache = rm.DecidesCacheSalt() || kind.SharesRAMCache(command, env); !rm.SharesCache {
		rm.separate()
	}
}

// separate changes the launch to the one that the model's Scopes need.
func (rm *Model) separate() {
	s, kind, e := rm.Scopes, rm.EngineKind, &rm.Launching.Engine
	l := cachescope.Launch{ID: e.Launch}
	switch {
	case !s.Several:
		l.Epoch = s.Epoch
	case kind.Isolation.NoRAMCache == "":
		if rm.CachesPooling {
			l.Separation = cachescope.Uncached
			e.Command = append(slices.Clip(e.Command), kind.Isolation.NoPrefixCache)
		}
	case s.KnowsTemplate(l.ID) && !s.CannotMark(l.ID) && !s.SeveralUnmarked:
		l.Epoch, l.Separation = s.Epoch, cachescope.Marked
		flags, env, file := kind.WithMarks(e.Command, s.Template(l.ID))
		e.Command, e.Env, e.Texts = slices.Concat(e.Command, flags), slices.Concat(e.Env, env), slices.Concat(e.Texts, file)
	default:
		l.Separation = cachescope.Steered
		e.Env = append(slices.Clip(e.Env), kind.Isolation.NoRAMCache)
	}
	e.Launch = l.String()
}
