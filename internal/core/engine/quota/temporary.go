package quota

import (
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// KeepOtherModelsTemporary completes a lasting change of the limits by model. Those are one setting, so the change repeats the
// temporary limits of the models that it does not mean, which must still end. One that changes nothing makes them all last.
func KeepOtherModelsTemporary(before, t work.Tenant) work.Tenant {
	i := slices.IndexFunc(before.Overrides, func(o work.Override) bool { return slices.Contains(o.Fields, work.FieldModels) })
	inForce, wanted := before.Overridden().LimitModels, t.LimitModels
	if i < 0 || maps.Equal(inForce, wanted) {
		return t
	}
	lasting := map[string]float64{}
	maps.Copy(lasting, before.LimitModels)
	for model := range inForce { // map order is irrelevant: each model stands alone
		if _, stays := wanted[model]; !stays {
			delete(lasting, model)
		}
	}
	for model, limit := range wanted { // map order is irrelevant: the same
		if old, had := inForce[model]; !had || old != limit {
			lasting[model] = limit
		}
	}
	if !maps.Equal(lasting, wanted) {
		t.LimitModels = lasting
		t.Overrides = append(t.Overrides, work.Override{
			Until:  before.Overrides[i].Until,
			Fields: []work.QuotaField{work.FieldModels},
			Values: work.Tenant{LimitModels: wanted},
		})
	}
	return t
}
