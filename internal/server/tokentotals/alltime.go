package tokentotals

import (
	"cmp"
	"log/slog"
	"maps"
	"slices"
	"sync"

	"github.com/gpupool/gpupool/client/apitype"
)

// AllTime is the sum of all requests, by model, tenant and API key. It is in memory, so that listing the models reads no
// disk, and it does not depend on the log, which may drop entries. It is safe for concurrent use.
type AllTime struct {
	log *slog.Logger

	fileMu sync.Mutex // is taken before mu, and never by a request
	file   string     // "" disables persistence
	stored []byte     // the file, as this server last read or wrote it

	mu      sync.Mutex
	byModel usageTable
	dirty   bool // there are unsaved changes
}

// usageTable is indexed by model, then by tenant.
type usageTable map[string]map[string]tenantUsage

// tenantUsage is a tenant's total, and its parts by key. Earlier releases stored only the total.
type tenantUsage struct {
	apitype.ModelUsage
	Keys map[string]apitype.KeyUsage `json:"keys,omitempty"`
}

func (a *AllTime) add(x apitype.KeyUsage) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.count(x.Model, x)
}

// count adds the usage x to the totals of its key and its tenant. The caller holds a.mu.
func (a *AllTime) count(model string, x apitype.KeyUsage) {
	a.byModel.add(model, x)
	a.scheduleFlush()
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
	x.Model = "" // The file has it as the outer key.
	t.Keys[x.Key] = x
	table[model][x.Tenant] = t
	if x.Requests <= 0 {
		delete(t.Keys, x.Key)
	}
	if len(t.Keys) == 0 {
		delete(table[model], x.Tenant)
	}
}

// Senders returns the rows of the keys whose prompts a model has read.
func (a *AllTime) Senders(model string) (all []apitype.KeyUsage) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, x := range (usageTable{model: a.byModel[model]}).rows {
		if x.Prompt > 0 {
			all = append(all, x)
		}
	}
	return all
}

// ForgetModel moves the usage of a removed model to the name "MODEL (removed)". A new model of the same name starts
// from zero, and the totals of keys and tenants do not shrink.
func (a *AllTime) ForgetModel(model string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, t := range a.byModel[model] { // map order is irrelevant: a sum
		for _, x := range t.Keys { // map order is irrelevant: a sum
			a.count(model+removedSuffix, x)
		}
	}
	delete(a.byModel, model)
}

func (a *AllTime) forgetTenant(name string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for model, tenants := range a.byModel { // map order is irrelevant: a sum
		for _, x := range tenants[name].Keys { // map order is irrelevant: a sum
			x.Tenant += removedSuffix
			a.count(model, x)
		}
		delete(tenants, name)
	}
}

// MergeRevoked merges the rows of revoked keys into one, except for the 100 most used of each model and tenant.
func (a *AllTime) MergeRevoked(isRevoked func(key string) bool) {
	const maxRows, mergedKey = 100, "(revoked)"
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, tenants := range a.byModel { // map order is irrelevant: the iterations are independent
		for _, t := range tenants { // map order is irrelevant: the iterations are independent
			rows := slices.SortedFunc(maps.Values(t.Keys), func(x, y apitype.KeyUsage) int { return cmp.Compare(y.Requests, x.Requests) })
			rows = slices.DeleteFunc(rows, func(x apitype.KeyUsage) bool { return !isRevoked(x.Key) })
			for _, x := range rows[min(maxRows, len(rows)):] {
				t.Keys[mergedKey] = apitype.KeyUsage{Key: mergedKey, ModelUsage: x.Plus(t.Keys[mergedKey].ModelUsage)}
				delete(t.Keys, x.Key)
			}
		}
	}
}

// ByKey lists the use of each model by each key, sorted by tenant, key and model.
func (a *AllTime) ByKey() []apitype.KeyUsage {
	a.refresh()
	a.mu.Lock()
	defer a.mu.Unlock()
	sums := table{}
	for model, x := range a.byModel.rows {
		x.Model = model
		sums.add(x)
	}
	return sums.sorted()
}

// Requests counts all requests for a model so far.
func (a *AllTime) Requests(model string) (n int64) {
	for _, t := range a.OfModel(model, "") {
		n += t.Requests
	}
	return n
}

// OfModel lists a model's totals for one tenant, or for every tenant if tenant is "".
func (a *AllTime) OfModel(model, tenant string) (out []apitype.ModelUsage) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, t := range a.byModel[model] { // map order is irrelevant: sorted below
		if tenant == "" || t.Tenant == tenant {
			out = append(out, t.ModelUsage)
		}
	}
	slices.SortFunc(out, func(x, y apitype.ModelUsage) int { return cmp.Compare(x.Tenant, y.Tenant) })
	return out
}
