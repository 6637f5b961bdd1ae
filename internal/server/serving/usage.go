package serving

import (
	"cmp"
	"log/slog"
	"maps"
	"slices"
	"sync"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/openai"
)

// usage counts requests and tokens by model, tenant and API key. It is stored in a local file, because the journal
// would need a record for every request.
type usage struct {
	log *slog.Logger

	fileMu sync.Mutex // is taken before mu, and never by a request
	file   string     // "" disables persistence
	stored []byte     // the file, as this server last read or wrote it

	mu      sync.Mutex
	byModel usageTable
	dirty   bool // there are unsaved changes

	choices choiceCounts
}

// usageTable is indexed by model, then by tenant.
type usageTable map[string]map[string]tenantUsage

// tenantUsage is a tenant's total, and its parts by key. Earlier releases stored only the total.
type tenantUsage struct {
	apitype.ModelUsage
	Keys map[string]apitype.KeyUsage `json:"keys,omitempty"`
}

// add counts a finished request. In the totals, Prompt and Answer are input and output tokens. Judged is the number of
// requests that count towards SLO attainment, and Good the number that met their SLOs.
func (u *usage) add(c openai.Caller, x openai.Usage) {
	delta := apitype.ModelUsage{Tenant: x.Tenant, Requests: 1, Prompt: int64(x.PromptTokens), Answer: int64(x.OutputTokens)}
	delta.Cached = int64(x.CachedTokens)
	// A client that stops an answer has not met a failure. If it was late by then, it still counts against the SLOs.
	if x.Error != "" && !x.Disconnected && !x.IsMistake() {
		delta.Failed = 1
	}
	if x.CountsTowardSLO() {
		delta.Judged = 1
	}
	if x.MetSLOs() {
		delta.Good = 1
	}
	if x.Selector != "" {
		u.choices.add(x)
	}
	if delta.Failed > delta.Judged { // A restart has refused it, and it counts when it comes again.
		return
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	u.count(x.Model, apitype.KeyUsage{ModelUsage: delta, Key: c.Key, KeyName: c.KeyName})
}

// count adds the usage x to the totals of its key and its tenant. The caller holds u.mu.
func (u *usage) count(model string, x apitype.KeyUsage) {
	u.byModel.add(model, x)
	u.scheduleFlush()
}

// add adds to a row, and deletes it if no request is left.
func (table usageTable) add(model string, x apitype.KeyUsage) {
	if table[model] == nil {
		table[model] = map[string]tenantUsage{}
	}
	t := table[model][x.Tenant]
	if t.Keys == nil {
		t.Keys = map[string]apitype.KeyUsage{}
	}
	t.ModelUsage = x.Plus(t.ModelUsage)

	// Reuse x for the key's new total, so that the stored row gets the key's current name.
	x.ModelUsage = x.Plus(t.Keys[x.Key].ModelUsage)
	t.Keys[x.Key] = x
	table[model][x.Tenant] = t
	if x.Requests <= 0 {
		delete(t.Keys, x.Key)
	}
	if len(t.Keys) == 0 {
		delete(table[model], x.Tenant)
	}
}

// callers returns the tenants and keys whose prompts a model has read.
func (u *usage) callers(model string) (all []openai.Caller) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for tenant, t := range u.byModel[model] { // map order is irrelevant: a set
		for key, x := range t.Keys { // map order is irrelevant: a set
			if x.Prompt > 0 {
				all = append(all, openai.Caller{Tenant: tenant, Key: key})
			}
		}
	}
	return all
}

// archiveModel moves the usage of a removed model to the name "MODEL (removed)". A new model of the same name starts
// from zero, and the totals of keys and tenants do not shrink.
func (u *usage) archiveModel(model string) {
	u.choices.forgetModel(model)
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, t := range u.byModel[model] { // map order is irrelevant: a sum
		for _, x := range t.Keys { // map order is irrelevant: a sum
			u.count(model+" (removed)", x)
		}
	}
	delete(u.byModel, model)
}

// ForgetTenant moves the usage of a removed tenant to the name "TENANT (removed)", so that a new tenant of the same
// name does not see it.
func (u *usage) ForgetTenant(name string) {
	u.choices.forgetTenant(name)
	u.mu.Lock()
	defer u.mu.Unlock()
	for model, tenants := range u.byModel { // map order is irrelevant: a sum
		for _, x := range tenants[name].Keys { // map order is irrelevant: a sum
			x.Tenant += " (removed)"
			u.count(model, x)
		}
		delete(tenants, name)
	}
}

// MergeRevokedUsage merges the rows of revoked keys into one, except for the 100 most used of each model and tenant.
func (u *usage) MergeRevokedUsage(isRevoked func(key string) bool) {
	const maxRows, mergedKey = 100, "(revoked)"
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, tenants := range u.byModel { // map order is irrelevant: the iterations are independent
		for _, t := range tenants { // map order is irrelevant: the iterations are independent
			rows := slices.SortedFunc(maps.Values(t.Keys), func(a, b apitype.KeyUsage) int { return cmp.Compare(b.Requests, a.Requests) })
			rows = slices.DeleteFunc(rows, func(x apitype.KeyUsage) bool { return !isRevoked(x.Key) })
			for _, x := range rows[min(maxRows, len(rows)):] {
				t.Keys[mergedKey] = apitype.KeyUsage{Key: mergedKey, ModelUsage: x.Plus(t.Keys[mergedKey].ModelUsage)}
				delete(t.Keys, x.Key)
			}
		}
	}
}

// FlushUsage writes the usage totals to their file now, for a backup.
func (u *usage) FlushUsage() { u.flush() }

// UsageByKey lists the use of each model by each key, sorted by tenant, key and model.
func (u *usage) UsageByKey() []apitype.KeyUsage {
	u.refresh()
	u.mu.Lock()
	defer u.mu.Unlock()
	all := []apitype.KeyUsage{}
	for model, tenants := range u.byModel { // map order is irrelevant: sorted below
		for _, t := range tenants { // map order is irrelevant: sorted below
			for _, x := range t.Keys { // map order is irrelevant: sorted below
				x.Model = model
				all = append(all, x)
			}
		}
	}
	slices.SortFunc(all, func(a, b apitype.KeyUsage) int {
		return cmp.Or(cmp.Compare(a.Tenant, b.Tenant), cmp.Compare(a.Key, b.Key), cmp.Compare(a.Model, b.Model))
	})
	return all
}

// TotalUsage adds up the usage of all time.
func (u *usage) TotalUsage() (sum apitype.ModelUsage) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, x := range u.byModel.rows {
		sum = sum.Plus(x.ModelUsage)
	}
	return sum
}

// requests counts all requests for a model so far.
func (u *usage) requests(model string) (n int64) {
	for _, t := range u.forModel(model, "") {
		n += t.Requests
	}
	return n
}

// forModel lists a model's totals for one tenant, or for every tenant if tenant is "".
func (u *usage) forModel(model, tenant string) (out []apitype.ModelUsage) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, t := range u.byModel[model] { // map order is irrelevant: sorted below
		if tenant == "" || t.Tenant == tenant {
			out = append(out, t.ModelUsage)
		}
	}
	slices.SortFunc(out, func(a, b apitype.ModelUsage) int { return cmp.Compare(a.Tenant, b.Tenant) })
	return out
}
