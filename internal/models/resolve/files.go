package resolve

import (
	"cmp"
	"encoding/json"
	"errors"
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/hub"
	"github.com/gpupool/gpupool/internal/models/inspect"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/prepare"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

// Files describes the weights of a model or an adapter.
type Files struct {
	inspect.Files
	Err   error    // modelfile.ErrNotLocal if they are out of the server's sight, and ErrReading until they have been read
	Hosts []string // see event.Model.FilesOn

	Done <-chan struct{} // with ErrReading, it is closed when that read has ended
}

// ErrReading means that there is no result yet: the read is still running, or it timed out and will be repeated.
var ErrReading = inspect.ErrTimeout

// IsPending reports whether the files have yet to be read.
func (f Files) IsPending() bool { return errors.Is(f.Err, ErrReading) }

// FatalErr returns the read error, or nil if the files merely have not been downloaded or read yet.
func (f Files) FatalErr() error {
	if errors.Is(f.Err, modelfile.ErrNotLocal) || f.IsPending() {
		return nil
	}
	return f.Err
}

// FileQuery asks for the files of a model or an adapter. Only a parsed command tells where they are, so Resolve asks.
type FileQuery struct {
	Stored *catalog.Model // whose files are wanted, as in Inputs
	Host   *catalog.Model // whose engines load them: an adapter's base, or else the same model

	// These are of Host.
	Engine  protocol.Engine
	Kind    engine.Kind
	Options engine.Options
	Image   string // of its workers
}

// readFiles looks up the files that the engines of host load for the model.
func (rm *Model) readFiles(in Inputs, host *Model) {
	rm.Files = in.Facts.Files(FileQuery{&in.Definition, &host.Stored, host.Launching.Engine, host.EngineKind, host.Options, host.Scheduling.Workers.Image})
	if rm.Files.IsPending() {
		rm.UnreadyReason = ErrReading.Error()
		rm.FilesReason = "it waits for its files: " + cmp.Or(rm.Adapter, host.Options.Source)
	}
}

// applyFiles derives what follows from the files of a model with engines.
func (rm *Model) applyFiles(in Inputs) {
	given, l := &in.Definition, &rm.Launching
	if in.Server.SeesFilesOf(rm.Scheduling.Workers.Image) {
		l.Download = in.Server.DownloadOf(given.Definition)
	}
	if given.LacksCommand() {
		rm.Files.Err = modelfile.ErrNotLocal
		rm.Unprepared, rm.UnreadyReason = true, "its files are not ready: gpupool models show says why"
	} else {
		rm.readFiles(in, rm)
	}
	if given.IsPrepared() && given.Source != "" {
		rm.ParserNote = given.Prepared.ParserNote
		// An earlier release may have chosen its command without a size for its cache. That command need not fit the size that
		// this one computes, so the engine's figures go on deciding.
		rm.Files.KV.Unknown = cmp.Or(rm.Files.KV.Unknown, given.Prepared.Files.KV.Unknown)
	}
	if rm.Kind == apitype.KindEmbedding { // These variables are not stored, so they end with the kind.
		l.Env = slices.Concat(rm.EngineKind.EmbeddingEnv(l.Command, l.Env, rm.Files.Info), l.Env)
	}
	l.BOS, rm.Scheduling.FilesOn = rm.Files.BOS, rm.Files.Hosts
	rm.ContextLength = cmp.Or(rm.ContextLength, rm.ContextTokens())
}

// DownloadOf returns how a worker gets a definition's files again if they are gone. It is zero unless they came from the
// hub to this machine.
func (s *Server) DownloadOf(def catalog.Definition) protocol.Download {
	from := def.HubSource()
	if from.ID == "" || s.Remote {
		return protocol.Download{}
	}
	p := def.Prepared
	at, inCache := hub.Locate(p.Files.Path)
	if !inCache || len(p.Spec.Command) == 0 {
		return protocol.Download{}
	}
	from.Variant = at.Name
	job, _ := json.Marshal(prepare.Job{ // It has only strings.
		Spec:     apitype.ModelSpec{Name: def.Name, Source: from.String(), Engine: p.Spec.Engine},
		Programs: map[string]string{p.Spec.Engine: p.Spec.Command[0]},
		Commit:   at.Commit,
		Cache:    at.Cache,
	})
	return protocol.Download{Path: p.Files.Path, Job: string(job)}
}
