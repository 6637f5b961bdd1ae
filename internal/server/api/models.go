package api

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/openai"
	"github.com/gpupool/gpupool/internal/server/audit"
	"github.com/gpupool/gpupool/internal/server/modelhistory"
	"github.com/gpupool/gpupool/internal/server/serving"
	"github.com/gpupool/gpupool/internal/server/tokentotals"
)

// modelAPI manages models, and passes inference requests to the gateway.
type modelAPI struct{ *authenticator }

// routes registers the model API, and the operations that manage models.
func (s *modelAPI) routes(mux *http.ServeMux) {
	g := s.group("models")
	register(g, op{
		id:          "list-models",
		route:       "GET /v1/models",
		summary:     "List the models that the caller may use, as OpenAI's API does",
		description: "Each alias has an entry of its own, and unlisted models have none.",
	}, s.listModels)
	register(g, op{
		id:          "put-model",
		route:       "PUT /v1/models",
		summary:     "Add or replace a model",
		description: "Clients call it through OpenAI's and Anthropic's APIs at /v1, and reach its engine's other routes below /models/NAME/.",
	}, s.putModel)
	register(g, op{id: "get-model", route: "GET /v1/models/{model}", summary: "Show a model"}, s.getModel)
	register(g, op{id: "delete-model", route: "DELETE /v1/models/{model}", summary: "Remove a model"}, s.deleteModel)
	register(g, op{
		id:          "model-usage",
		route:       "GET /v1/model-usage",
		summary:     "List the use of each model by each key",
		description: "A tenant sees its own keys, and an inference key sees itself. Without a period, the totals are of all time.",
	}, s.modelUsage)
	register(g, op{
		id:      "model-host",
		route:   "GET /v1/model-host",
		summary: "Show where the engines of a new model would run",
	}, s.modelHost)
	register(g, op{
		id:         "model-requests",
		route:      "GET /v1/model-requests",
		streamType: "application/x-ndjson",
		summary:    "Export the request log",
		description: "One ModelRequest per line, in the order in which they ended. A tenant sees only its own. " +
			"The header Gpupool-Incomplete says what is missing of the period.",
	}, s.modelRequests)
	register(g, op{
		id:      "model-activity",
		route:   "GET /v1/model-activity",
		summary: "Show which models were awake on which GPU, and their latest requests",
	}, s.modelActivity)
	s.modelOperationRoutes(g)
	mux.Handle("GET /metrics/engines", s.authorizeMetrics(http.HandlerFunc(s.Models.Gateway.EngineMetrics)))
	for _, pattern := range openai.Routes() {
		mux.HandleFunc(pattern, s.inference((*openai.Gateway).ServeInference))
	}
	mux.HandleFunc("/models/{model}/{rest...}", s.inference((*openai.Gateway).ServeUpstream))
	mux.HandleFunc("/upstream/{model}/{rest...}", s.inference((*openai.Gateway).ServeUpstream))
}

// ModelPath names a model.
type ModelPath struct {
	Model string `path:"model" maxLength:"256" doc:"Name or alias of the model; a slash in it is written %2F, and the names . and .. follow %20"`
}

// Resolve implements huma.Resolver.
func (p *ModelPath) Resolve(huma.Context) []error {
	if name := strings.TrimPrefix(p.Model, " "); apitype.IsDotSegment(name) {
		p.Model = name
	}
	return nil
}

// visibleModels returns the models that the caller may use, without the fields that its role may not see.
func (s *modelAPI) visibleModels(ctx context.Context) []apitype.Model {
	return s.forCaller(ctx, s.Models.Models(callerFrom(ctx).Tenant, true /* includeSpec */))
}

// forCaller reduces some models of the caller's tenant as visibleModels does.
func (s *modelAPI) forCaller(ctx context.Context, all []apitype.Model) []apitype.Model {
	m, c := s.Models, callerFrom(ctx)
	permissions := s.gatewayCaller(c)
	all = slices.DeleteFunc(s.withContexts(all), func(x apitype.Model) bool {
		allows := func(name string) bool { return m.Gateway.Allows(permissions, name) }
		return !allows(x.ID) && !slices.ContainsFunc(x.Aliases, allows)
	})
	for i := range all {
		model := &all[i]
		if !c.seesAllTenants() || !c.Role.AtLeast(asOperator) {
			model.Spec, model.Revision, model.Problem = nil, nil, ""
			model.Reason = reasonForMembers(model)
			for j := range model.Copies {
				model.Copies[j].Why = ""
			}
		}
		if c.Role == work.RoleInference { // An inference key may be shared outside the tenant.
			model.Usage = nil
			model.RunsAs = ""
			model.Reason, model.Stage, model.Download, model.Failing = "", "", nil, false
			model.Copies = []apitype.ModelCopy{} // its replicas
			model.Cache = nil
			model.Choices = nil
		}
	}
	return all
}

// reasonForMembers replaces a reason, which may quote an engine's output and with it other tenants' prompts.
func reasonForMembers(m *apitype.Model) string {
	if m.Reason == "" || m.State == "awake" {
		return ""
	}
	return cmp.Or(m.JobsInTheWay, strings.ReplaceAll(m.Stage, "_", " "), "an operator can see why it is not ready")
}

// withContexts corrects the models' context lengths by what their engines have reported.
func (s *modelAPI) withContexts(all []apitype.Model) []apitype.Model {
	for i := range all {
		m := &all[i]
		if accepted := s.Models.Gateway.ContextLength(m.ID); accepted > 0 {
			m.ContextLength = min(accepted, cmp.Or(m.Spec.ContextLength, accepted))
		}
	}
	for i := range all {
		if m := &all[i]; m.IsSelector() {
			isFirst := func(x apitype.Model) bool { return x.ID == m.Targets[0] || slices.Contains(x.Aliases, m.Targets[0]) }
			if first := slices.IndexFunc(all, isFirst); first >= 0 {
				m.ContextLength = all[first].ContextLength
			}
		}
	}
	return all
}

// ModelListView selects the form of the model list.
type ModelListView struct {
	View string `header:"Gpupool-View" maxLength:"32" doc:"manage: one entry for each model, unlisted ones too, and none for aliases"`
}

func (s *modelAPI) listModels(ctx context.Context, in *ModelListView) (*response[apitype.ModelList], error) {
	all := s.visibleModels(ctx)
	if in.View != "manage" {
		all = withAliases(slices.DeleteFunc(all, func(m apitype.Model) bool { return m.Unlisted }))
		permissions := s.gatewayCaller(callerFrom(ctx))
		all = slices.DeleteFunc(all, func(m apitype.Model) bool { return !s.Models.Gateway.Allows(permissions, m.ID) })
	}
	list := apitype.ModelList{Object: "list", Data: all}
	if c := callerFrom(ctx); c.Role != work.RoleInference {
		list.GPUs = s.Models.MemoryLedgers(c.Tenant)
		list.Needs = s.Models.Needs()
		if in.View == "manage" {
			list.Removed = s.Models.Finishing(c.Tenant)
		}
		if in.View == "manage" && c.seesAllTenants() {
			list.ContextAdvice = s.Models.AdviseContexts(list.Needs)
		}
		if in.View == "manage" && c.Role.AtLeast(asOperator) {
			list.Warnings = append(s.Models.Warnings(), s.Models.AdviseGuarantee(c.Role)...)
			if warning := s.Models.WarnOfSmallFloor(); warning != "" {
				list.Warnings = append(list.Warnings, warning)
			}
		}
	}
	return respond(list, nil)
}

func (s *modelAPI) modelUsage(ctx context.Context, in *PeriodQuery) (*response[apitype.UsageList], error) {
	rows, note, err := s.usageIn(ctx, *in)
	if err != nil {
		return nil, err
	}
	c := callerFrom(ctx)
	hidden := func(u apitype.KeyUsage) bool {
		return !c.owns(u.Tenant) || c.Role == work.RoleInference && u.Key != c.ID
	}
	list := apitype.UsageList{Items: slices.DeleteFunc(rows, hidden), Incomplete: note}
	list.ByKey, list.ByModel = apitype.SumUsage(list.Items, "key"), apitype.SumUsage(list.Items, "model")
	return &response[apitype.UsageList]{Body: list, Incomplete: note}, nil
}

func (s *modelAPI) usageIn(ctx context.Context, q PeriodQuery) (rows []apitype.KeyUsage, note string, _ error) {
	p, err := s.period(q)
	if err != nil {
		return nil, "", err
	}
	if q == (PeriodQuery{}) {
		return s.Models.Usage().ByKey(), joinNotes(s.otherServersNote("totals", p), s.Models.History.Totals.AllTimeLacks()), nil
	}
	if err := s.Models.Requests.Flush(ctx); err != nil {
		return nil, "", work.Unavailablef("%s", err)
	}
	rows, notes, err := s.Models.History.Totals.Sum(ctx, p)
	return rows, joinNotes(notes...), err
}

func (s *modelAPI) modelRequests(ctx context.Context, in *struct {
	Since string `query:"since" format:"time-or-ago" maxLength:"64" example:"24h" doc:"Start of the period: an RFC 3339 time, or a duration ago"`
}) (*huma.StreamResponse, error) {
	since, err := s.parseTime("since", in.Since)
	if err != nil {
		return nil, err
	}
	if err := s.Models.Requests.Flush(ctx); err != nil {
		return nil, work.Unavailablef("%s", err)
	}
	tenancy := s.tenancyOf(callerFrom(ctx))
	log := exportLog(ctx, s.Models.Requests, audit.Query{Since: since, Tenant: callerFrom(ctx).Tenant, Tenancy: tenancy})
	if since.Before(tenancy.PredecessorRemoved) {
		since = tenancy.PredecessorRemoved
	}
	return streamLacking(log, s.Models.History.Totals.LogLacks(tokentotals.Period{Since: since})...), nil
}

func (s *modelAPI) modelActivity(ctx context.Context, in *struct {
	Minutes int    `query:"minutes" minimum:"1" maximum:"60" default:"5" doc:"Length of the timeline, and period of the summaries"`
	OnlyBad bool   `query:"only_bad" doc:"List only the requests that were slow, failed or were refused"`
	Model   string `query:"model" maxLength:"256" doc:"List only the requests for this model, selector or alias"`
	Search  string `query:"search" maxLength:"1024" doc:"List only the requests with all these words in the names or aliases of their model and selector"`
	ID      string `query:"id" maxLength:"256" doc:"List only the requests with this X-Request-Id"`
}) (*response[apitype.ModelActivity], error) {
	c := callerFrom(ctx)
	q := modelhistory.Query{
		Period: time.Duration(in.Minutes) * time.Minute, Tenant: c.Tenant, Tenancy: s.tenancyOf(c),
		OnlyBad: in.OnlyBad, Model: in.Model, Search: in.Search, ID: in.ID,
	}
	return respond(s.Models.Activity(q), nil)
}

// tenancyOf tells the requests of the caller's tenant from those of its predecessors.
func (s *modelAPI) tenancyOf(c caller) audit.Tenancy {
	auth := s.Loop.Auth()
	if _, isKnown := auth.TenantsBegan[c.Tenant]; !isKnown {
		return audit.Tenancy{}
	}
	return audit.Tenancy{Created: auth.Tenants[c.Tenant].Created.Std(), PredecessorRemoved: s.Models.History.Totals.RemovedAt(c.Tenant)}
}

func (s *modelAPI) modelHost(ctx context.Context, in *struct {
	Pool string `query:"pool" maxLength:"128" doc:"Default: the first"`
}) (*response[apitype.ModelHost], error) {
	return respond(s.Models.EngineHost(in.Pool, callerFrom(ctx).User), nil)
}

// withAliases appends an entry for each alias. Alias entries have no usage counters, so that sums over the list count
// each model once.
func withAliases(models []apitype.Model) []apitype.Model {
	all := models
	for _, m := range models {
		for _, alias := range m.Aliases {
			if alias != m.ID {
				all = append(all, apitype.Model{
					ID:            alias,
					Object:        m.Object,
					Created:       m.Created,
					OwnedBy:       m.OwnedBy,
					AliasOf:       m.ID,
					Base:          m.Base,
					Targets:       m.Targets,
					Remote:        m.Remote,
					TakesSalt:     m.TakesSalt,
					Kind:          m.Kind,
					State:         m.State,
					Reason:        m.Reason,
					ContextLength: m.ContextLength,
					Copies:        []apitype.ModelCopy{},
				})
			}
		}
	}
	return all
}

func (s *modelAPI) getModel(ctx context.Context, in *ModelPath) (*response[apitype.Model], error) {
	all := s.forCaller(ctx, s.Models.ModelsFor(callerFrom(ctx).Tenant, in.Model))
	i := slices.IndexFunc(all, func(m apitype.Model) bool { return m.ID == in.Model })
	if i < 0 {
		i = slices.IndexFunc(all, func(m apitype.Model) bool { return slices.Contains(m.Aliases, in.Model) })
	}
	if i < 0 {
		return nil, work.NotFoundf("model %q not found: gpupool models lists them", in.Model)
	}
	m := all[i]
	if m.Spec != nil { // Only operators and admins see the spec.
		m.Fit = s.Models.Fit(m.ID)
		m.Definition, m.History = s.Models.Revisions(m.ID)
		serving.MarkUses(&m)
	}
	if callerFrom(ctx).Role != work.RoleInference {
		m.Transitions = s.Models.History.Transitions(m.ID, time.Unix(m.Created, 0), m.Spec != nil)
	}
	return respond(m, nil)
}

func (s *modelAPI) putModel(ctx context.Context, in *struct {
	RetryHeader
	DryRun  bool `query:"dry_run" doc:"Only check the model"`
	OnlyNew bool `query:"only_new" doc:"Replace no model: the answer is 409 if one has this name"`
	Body    apitype.ModelSpec
}) (*response[apitype.Model], error) {
	if in.Body.HasEngines() {
		if err := s.CheckContainer(work.Container{Image: in.Body.Image}); err != nil {
			return nil, work.Forbiddenf("%s", err)
		}
	}
	if err := s.checkContainerRight(ctx, in.Body); err != nil {
		return nil, err
	}
	if in.DryRun {
		return respond(apitype.Model{
			ID:     in.Body.Name,
			Object: "model",
			State:  "cold",
			Copies: []apitype.ModelCopy{},
		}, s.Models.Check(ctx, in.Body, callerFrom(ctx).User))
	}
	put := s.Models.Put
	if in.OnlyNew {
		put = s.Models.Create
	}
	return once(ctx, s.server, in.RetryHeader, in, func(ctx context.Context) (*response[apitype.Model], error) {
		return s.changeModel(ctx, in.Body.Name, func() error { return put(ctx, in.Body, callerFrom(ctx).User) })
	})
}

// checkContainerRight refuses a model that starts a container to anyone but an admin.
func (s *modelAPI) checkContainerRight(ctx context.Context, spec apitype.ModelSpec) error {
	if s.Models.StartsContainer(spec) && !callerFrom(ctx).Role.AtLeast(asAdmin) {
		return work.Forbiddenf("model %s starts a container, which can act as root on the server's machine: ask an admin", spec.Name)
	}
	return nil
}

func (s *modelAPI) deleteModel(ctx context.Context, in *ModelPath) (*response[apitype.ModelGone], error) {
	if err := s.Models.Remove(ctx, in.Model); err != nil {
		return nil, err
	}
	return respond(apitype.ModelGone{ID: in.Model, Object: "model", Deleted: true}, nil)
}
