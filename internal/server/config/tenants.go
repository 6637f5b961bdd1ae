package config

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// Tenant is a tenant's quotas. A limit of 0 means none.
type Tenant struct {
	Name        string             `yaml:"name" doc:"Name, @GROUP for each member of a Unix group, or * for the defaults of new tenants."`
	Guarantee   *float64           `yaml:"guarantee_gpus,omitempty" range:"0..1000000" doc:"Guaranteed quota: lent to others while unused, and reclaimed by preemption."`
	LimitGPUs   float64            `yaml:"limit_gpus,omitempty" range:"0..1000000" doc:"Quota limit: most GPUs held at once. 0: no limit."`
	LimitModels map[string]float64 `yaml:"limit_models,omitempty" doc:"Quota limits by kind of GPU, such as {H100: 2}. Here 0 forbids the model, and * stands for all models."`
	LimitCPUs   float64            `yaml:"limit_cpus,omitempty" range:"0..100000000" doc:"Most CPUs that its tasks request at once."`
	LimitMemory Size               `yaml:"limit_memory,omitempty" doc:"Most host memory that its tasks request at once."`
	Weight      float64            `yaml:"weight,omitempty" range:"0..1000000" doc:"Fair-share weight. Default: 1."`
	MaxRunning  int                `yaml:"max_running,omitempty" range:"0..100000000" doc:"Most running tasks."`
	MaxWaiting  int                `yaml:"max_waiting,omitempty" range:"0..100000000" doc:"Most queued tasks."`
	Namespaces  []string           `yaml:"namespaces,omitempty" doc:"Kubernetes namespaces whose pods belong to this tenant, by their exact names. Any other namespace is the tenant of its own name."`
}

const exampleTenant = `# tenants:
#   - name: vision
#     guarantee_gpus: 4         # lent to others while unused
#     limit_gpus: 8
#     limit_models: {H100: 4}   # by model or family; 0 forbids it, and {"*": 0} all GPUs
#     limit_cpus: 64
#     limit_memory: 512GiB
#     weight: 1                 # in fair sharing
#     max_running: 50
#     max_waiting: 1000
#     namespaces: [vision-dev]  # on Kubernetes
#   - name: "@students"         # each member of this Unix group, as a tenant of their own
#     limit_gpus: 4
#   - name: "*"                 # the defaults for new tenants
#     limit_gpus: 2
`

func (t Tenant) guarantee() float64 { return *cmp.Or(t.Guarantee, new(0.0)) }

// WorkTenants converts the tenants for the engine.
func (c Config) WorkTenants() (out []work.Tenant) {
	for _, t := range c.Tenants {
		out = append(out, t.forEngine())
	}
	return out
}

func (t Tenant) forEngine() work.Tenant {
	return work.Tenant{
		Name:          t.Name,
		GuaranteeGPUs: t.guarantee(),
		ZeroGuarantee: t.Name == work.ModelsTenant && t.Guarantee != nil && *t.Guarantee == 0,
		LimitGPUs:     t.LimitGPUs,
		LimitModels:   t.LimitModels,
		LimitCPUMilli: int64(math.Ceil(t.LimitCPUs * 1000)),
		LimitMemMiB:   int64(t.LimitMemory),
		Weight:        t.Weight,
		MaxRunning:    t.MaxRunning,
		MaxWaiting:    t.MaxWaiting,
		Namespaces:    t.Namespaces,
	}
}

var (
	tenantName    = lazyregexp.New(`^(\*|[A-Za-z0-9_][A-Za-z0-9._@-]{0,127})$`)
	namespaceName = lazyregexp.New(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`) // a DNS label, as Kubernetes requires
)

// checkNamespaces refuses names that no namespace can have, such as patterns.
func checkNamespaces(key string, names []string) error {
	for _, name := range names {
		if !namespaceName().MatchString(name) {
			return keyErrorf(key, "expected a namespace's name, of lower-case letters, digits and -, got %q: "+
				"patterns are not supported, so list each namespace", name)
		}
	}
	return nil
}

// tenantChecker returns the check of each tenant in turn.
func (c Config) tenantChecker() func(string, *Tenant) error {
	names := map[string]bool{}
	tenantByNamespace := map[string]string{}
	return func(key string, t *Tenant) error {
		keyPrefix := key + "."
		if err := cmp.Or(walk(t, keyPrefix, checkTags), checkNamespaces(keyPrefix+"namespaces", t.Namespaces)); err != nil {
			return err
		}
		if err := c.checkGroup(keyPrefix+"name", t.Name); err != nil {
			return err
		}
		switch {
		case !tenantName().MatchString(t.Name) && !work.IsGroup(t.Name):
			return keyErrorf(keyPrefix+"name", `expected letters, digits and . _ -, or "*" for the defaults, got %q`, t.Name)
		case work.IsGroup(t.Name) && len(t.Namespaces) > 0:
			return keyErrorf(keyPrefix+"namespaces", "a group cannot have namespaces: give them to a named tenant")
		case names[t.Name]:
			return keyErrorf(keyPrefix+"name", "tenant %s is named twice", t.Name)
		case t.checkGuarantee(keyPrefix) != nil:
			return t.checkGuarantee(keyPrefix)
		case t.Name == work.TenantDefaultsName && len(t.Namespaces) > 0:
			return keyErrorf(keyPrefix+"namespaces", "the defaults cannot have namespaces: give them to a named tenant")
		}
		names[t.Name] = true
		if err := t.checkModels(keyPrefix); err != nil {
			return err
		}
		for _, namespace := range t.Namespaces {
			if other := tenantByNamespace[namespace]; other != "" {
				return keyErrorf(keyPrefix+"namespaces", "namespace %s already belongs to tenant %s", namespace, other)
			}
		}
		for _, namespace := range t.Namespaces {
			tenantByNamespace[namespace] = t.Name
		}
		return nil
	}
}

func (t Tenant) checkGuarantee(keyPrefix string) error {
	if t.LimitGPUs > 0 && t.guarantee() > t.LimitGPUs {
		return keyErrorf(keyPrefix+"guarantee_gpus", "expected at most limit_gpus (%g), got %g", t.LimitGPUs, t.guarantee())
	}
	return nil
}

func (t Tenant) checkModels(keyPrefix string) error {
	for _, model := range slices.Sorted(maps.Keys(t.LimitModels)) {
		// The range test is negated so that it also rejects NaN.
		if limit := t.LimitModels[model]; model == "" || !(limit >= 0 && limit <= 1e6) {
			return keyErrorf(keyPrefix+"limit_models",
				"expected GPU models with limits from 0 to 1000000, such as {H100: 2}, got %q: %g", model, limit)
		}
	}
	return nil
}
