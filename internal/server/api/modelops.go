package api

import (
	"cmp"
	"context"
	"io"

	"github.com/danielgtaylor/huma/v2"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
)

// modelOperationRoutes registers the operations on an existing model.
func (s *modelAPI) modelOperationRoutes(g group) {
	register(g, op{
		id:      "update-model",
		route:   "POST /v1/models/{model}/update",
		summary: "Change some fields of a model and keep the others",
	}, s.updateModel)
	register(g, op{id: "undo-model", route: "POST /v1/models/{model}/undo", summary: "Revert a model's last change, or return to a revision"}, s.undoModel)
	register(g, op{id: "restart-model", route: "POST /v1/models/{model}/restart", summary: "Replace a model's engines, successor first"}, s.restartModel)
	register(g, op{id: "export-models", route: "GET /v1/model-export", summary: "Export the models' definitions, without secrets' values"}, s.exportModels)
	register(g, op{id: "model-files", route: "GET /v1/model-files", summary: "List the downloaded files that each revision uses"}, s.modelFiles)
	register(g, op{
		id:          "load-model",
		route:       "POST /v1/models/{model}/load",
		summary:     "Start or wake a model",
		description: "It returns at once. The model's field loading is set until it is awake or has failed.",
	}, s.loadModel)
	register(g, op{
		id:          "unload-model",
		route:       "POST /v1/models/{model}/unload",
		summary:     "Stop a model's engines once their requests have finished",
		description: "It returns at once. The next request starts the model again.",
	}, s.unloadModel)
	register(g, op{
		id:          "running-requests",
		route:       "GET /v1/models/{model}/running",
		summary:     "List the requests that a model is answering",
		description: "A tenant sees only its own.",
	}, s.runningRequests)
	register(g, op{
		id:          "sleep-model",
		route:       "POST /v1/models/{model}/sleep",
		summary:     "Put a model's idle engines to sleep",
		description: "It returns at once. Engines that cannot sleep, or lack the host memory, stay awake. doctor --run uses it.",
	}, s.sleepModel)
	register(g, op{
		id:         "model-logs",
		route:      "GET /v1/models/{model}/logs",
		streamType: "text/plain",
		summary:    "Read the output of a model's engines",
	}, s.modelLogs)
}

func (s *modelAPI) sleepModel(ctx context.Context, in *struct {
	ModelPath
	Disk   bool   `query:"disk" doc:"Keep no copy of the weights, if the engine can reload them"`
	Loader string `query:"loader" enum:"auto,instanttensor" doc:"Like disk, and the next wake uses this --load-format of vLLM, so that it can be timed"`
}) (*response[apitype.Model], error) {
	var err error
	if in.Loader != "" {
		err = s.Models.TryLoader(in.Model, in.Loader)
	} else {
		err = s.Models.Sleep(in.Model, in.Disk)
	}
	if err != nil {
		return nil, err
	}
	return s.getModel(ctx, &in.ModelPath)
}

func (s *modelAPI) updateModel(ctx context.Context, in *struct {
	ModelPath
	Body apitype.ModelUpdate
}) (*response[apitype.Model], error) {
	before, err := s.getModel(ctx, &in.ModelPath)
	if err != nil {
		return nil, err
	}
	if old := before.Body.Definition; old != nil {
		next, _ := in.Body.Apply(*old) // Update reports a bad field.
		if err := cmp.Or(s.checkContainerRight(ctx, *old), s.checkContainerRight(ctx, next)); err != nil {
			return nil, err
		}
	}
	name := before.Body.ID // The path may have an alias that the update removes.
	return s.changeModel(ctx, name, func() error { return s.Models.Update(ctx, name, in.Body, callerFrom(ctx).User) })
}

// changeModel makes a change, and replies with the model. It adds warnings of the keys that have lost an alias.
func (s *modelAPI) changeModel(ctx context.Context, name string, change func() error) (*response[apitype.Model], error) {
	warnings := s.Models.WatchAliases(callerFrom(ctx).owns)
	if err := change(); err != nil {
		return nil, err
	}
	reply, err := s.getModel(ctx, &ModelPath{name})
	if err == nil && reply.Body.Fit != nil {
		reply.Body.Fit.Warnings = append(reply.Body.Fit.Warnings, warnings()...)
	}
	return reply, err
}

func (s *modelAPI) loadModel(ctx context.Context, in *struct {
	ModelPath
	Retry bool `query:"retry" default:"true" doc:"Give a change or a download that has failed another trial; if false, load the revision that is served"`
}) (*response[apitype.Model], error) {
	load := s.Models.LoadServed
	if in.Retry {
		load = s.Models.Load
	}
	if err := load(in.Model); err != nil {
		return nil, err
	}
	return s.getModel(ctx, &in.ModelPath)
}

func (s *modelAPI) unloadModel(ctx context.Context, in *struct {
	ModelPath
	Force bool `query:"force" doc:"End its running requests with an error. A pinned model, an adapter or a removed model loses only those"`
}) (*response[apitype.Model], error) {
	var isRemoved bool
	var err error
	if in.Force {
		isRemoved, err = s.Models.ForceUnload(in.Model)
	} else {
		err = s.Models.Unload(in.Model)
	}
	if err != nil || isRemoved {
		return respond(apitype.Model{ID: in.Model, Object: "model", State: "cold"}, err)
	}
	return s.getModel(ctx, &in.ModelPath)
}

func (s *modelAPI) runningRequests(ctx context.Context, in *ModelPath) (*response[apitype.RunningRequests], error) {
	m, err := s.getModel(ctx, in)
	if err != nil {
		return nil, err
	}
	return respond(apitype.RunningRequests{Items: s.Models.RunningRequests(m.Body.ID, callerFrom(ctx).Tenant)}, nil)
}

func (s *modelAPI) modelLogs(ctx context.Context, in *struct {
	ModelPath
	SearchQuery
	Follow bool `query:"follow" doc:"Keep sending new output, also of engines that start later"`
	Tail   int  `query:"tail" minimum:"-1" doc:"Only the last lines; 0 means all, and -1 none"`
}) (*huma.StreamResponse, error) {
	tail := in.Tail
	if in.Search != "" {
		if in.Follow {
			return nil, work.Invalidf("expected search or follow, got both: leave one out").In("search")
		}
		tail = 0
	}
	write, cut, err := s.Models.Logs(ctx, in.Model, tail, in.Follow)
	if err != nil {
		return nil, err
	}
	return streamLacking(streamTo("text/plain; charset=utf-8", func(w stream) error {
		streamCtx, cancel := context.WithCancel(ctx)
		defer cancel()
		go s.cancelOnRevoke(streamCtx, cancel, callerFrom(ctx))
		if in.Search != "" {
			return searchLog(w, in.Search, in.Tail, func(w io.Writer) error { return write(streamCtx, w) })
		}
		return write(streamCtx, w)
	}), cut), nil
}

func (s *modelAPI) undoModel(ctx context.Context, in *struct {
	ModelPath
	To int `query:"to" minimum:"0" doc:"Number of the revision; default: revert the last change, also of a setting that applies at once"`

	Latest int `query:"latest" minimum:"0" doc:"Number of the latest revision that the caller saw. If there is a later one, the answer is 409"`
}) (*response[apitype.Model], error) {
	return s.reviseModel(ctx, &in.ModelPath, func(name string, allow func(apitype.ModelSpec) error) error {
		return s.Models.UndoFrom(ctx, name, in.Latest, in.To, callerFrom(ctx).User, allow)
	})
}

func (s *modelAPI) restartModel(ctx context.Context, in *ModelPath) (*response[apitype.Model], error) {
	return s.reviseModel(ctx, in, func(name string, _ func(apitype.ModelSpec) error) error { return s.Models.Restart(ctx, name) })
}

// reviseModel resolves an alias, and checks the caller's right to the present definition. allow checks it for another.
func (s *modelAPI) reviseModel(ctx context.Context, in *ModelPath, revise func(name string, allow func(apitype.ModelSpec) error) error,
) (*response[apitype.Model], error) {
	allow := func(spec apitype.ModelSpec) error { return s.checkContainerRight(ctx, spec) }
	before, err := s.getModel(ctx, in)
	if err == nil && before.Body.Definition != nil {
		err = allow(*before.Body.Definition)
	}
	if err != nil {
		return nil, err
	}
	return s.changeModel(ctx, before.Body.ID, func() error { return revise(before.Body.ID, allow) })
}

func (s *modelAPI) exportModels(ctx context.Context, _ *struct{}) (*response[apitype.ModelExport], error) {
	if !callerFrom(ctx).seesAllTenants() {
		return nil, work.Forbiddenf("the models' definitions are for operators of all tenants: ask an admin")
	}
	return respond(s.Models.Export(ctx), nil)
}

func (s *modelAPI) modelFiles(ctx context.Context, _ *struct{}) (*response[apitype.ModelFileUses], error) {
	if !callerFrom(ctx).seesAllTenants() {
		return nil, work.Forbiddenf("the models' files are for operators of all tenants: ask an admin")
	}
	uses, err := s.Models.FileUses(ctx)
	return respond(apitype.ModelFileUses{Items: uses}, err)
}
