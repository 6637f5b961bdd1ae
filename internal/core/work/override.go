package work

import "slices"

// QuotaField names one setting of a tenant or a team, as the API does.
type QuotaField string

// The settings that can be changed one by one.
const (
	FieldLimit      QuotaField = "limit_gpus"
	FieldGuarantee  QuotaField = "guarantee_gpus"
	FieldMaxWaiting QuotaField = "max_waiting"
	FieldMaxRunning QuotaField = "max_running"
	FieldWeight     QuotaField = "weight"
	FieldModels     QuotaField = "gpu_models"
	FieldCPUs       QuotaField = "cpus"
	FieldMemory     QuotaField = "memory_mib"
	FieldTeam       QuotaField = "team"
)

// QuotaFields lists every QuotaField.
func QuotaFields() []QuotaField {
	return []QuotaField{FieldLimit, FieldGuarantee, FieldMaxWaiting, FieldMaxRunning, FieldWeight, FieldModels, FieldCPUs, FieldMemory, FieldTeam}
}

// Override replaces some settings of a tenant or a team for a time. It is stored beside them, so it also applies to the
// entries of the configuration file, and outlasts a reload.
type Override struct {
	Until  Time         `json:"until"`
	Fields []QuotaField `json:"fields"`
	Values Tenant       `json:"values"` // only Fields are set

	// Missed says that it ended long after Until. It is no longer in force, but returns if the clock turns out to be wrong.
	Missed bool `json:"missed,omitempty"`
}

// With returns t with some settings of another.
func (t Tenant) With(from Tenant, fields ...QuotaField) Tenant {
	for _, field := range fields {
		switch field {
		case FieldLimit:
			t.LimitGPUs = from.LimitGPUs
		case FieldGuarantee:
			t.GuaranteeGPUs, t.ZeroGuarantee = from.GuaranteeGPUs, from.ZeroGuarantee
		case FieldMaxWaiting:
			t.MaxWaiting = from.MaxWaiting
		case FieldMaxRunning:
			t.MaxRunning = from.MaxRunning
		case FieldWeight:
			t.Weight = from.Weight
		case FieldModels:
			t.LimitModels = from.LimitModels
		case FieldCPUs:
			t.LimitCPUMilli = from.LimitCPUMilli
		case FieldMemory:
			t.LimitMemMiB = from.LimitMemMiB
		case FieldTeam:
			t.Team = from.Team
		}
	}
	return t
}

// Overridden returns t with its overrides applied. The settings may then contradict each other; see InForce.
func (t Tenant) Overridden() Tenant {
	for _, o := range t.Overrides {
		if !o.Missed {
			t = t.With(o.Values, o.Fields...)
		}
	}
	return t
}

// InForce returns the settings that the scheduler goes by. A member has no guarantee, and nobody has one above its limit.
func (t Tenant) InForce() Tenant {
	t = t.Overridden()
	switch {
	case t.Team != "":
		t.GuaranteeGPUs = 0
	case t.LimitGPUs > 0:
		t.GuaranteeGPUs = min(t.GuaranteeGPUs, t.LimitGPUs)
	}
	return t
}

// NextOverrideEnd is when the first of the overrides in force ends, or 0 if there is none.
func (t Tenant) NextOverrideEnd() (next Time) {
	for _, o := range t.Overrides {
		if !o.Missed && (next == 0 || o.Until < next) {
			next = o.Until
		}
	}
	return next
}

// After returns t without the overrides that have ended at some time.
func (t Tenant) After(at Time) Tenant {
	t.Overrides = slices.DeleteFunc(slices.Clone(t.Overrides), func(o Override) bool { return o.Until <= at })
	return t
}

// WithoutOverrides returns t without the overrides of some fields.
func (t Tenant) WithoutOverrides(fields ...QuotaField) Tenant {
	var rest []Override
	for _, o := range t.Overrides {
		o.Fields = slices.DeleteFunc(slices.Clone(o.Fields), func(f QuotaField) bool { return slices.Contains(fields, f) })
		if len(o.Fields) > 0 {
			o.Values = Tenant{}.With(o.Values, o.Fields...)
			rest = append(rest, o)
		}
	}
	t.Overrides = rest
	return t
}
