package serving

import "time"

// A deployment runs for TeamLength from a cold start, and its requests count after TeamWarmUp.
const (
	TeamLength = 90 * time.Minute
	TeamWarmUp = 30 * time.Minute
)

// Team is a named benchmark deployment. Target is the share of requests that must be answered in full within the
// latency SLOs, or 0 for no target.
type Team struct {
	Name   string
	Target float64
	Deployment
}

// Teams returns the deployments of the benchmark. Their counts and rates are assumptions.
//
// Group{20, "8b", "conv", 0.01, 1} means 20 models with the key "8b" in catalogue.json, each with 0.01 chat requests
// per second and at most 1 replica. The kinds of traffic (workload.TrafficKind) are "share" for short requests, "conv"
// for chat, "r1" for reasoning, "moon" for long documents, and "agent" for coding agents. For agents, the load is their
// number.
func Teams() []Team {
	h100 := func(gpus int, hostGiB int64, groups ...Group) Deployment {
		return Deployment{"H100-80GB", gpus, hostGiB, groups}
	}
	production := []Group{{28, "8b", "share", DefaultRatePerModel, 1}, {19, "70b4", "share", 0.01, 1}}
	return []Team{
		{"team-reasoning", 0.99, h100(1, 950, Group{1, "8b", "r1", 1, 1})},
		{"team-agents-one", 0.99, h100(1, 950, Group{1, "oss20b", "agent", 16, 1})},
		{"team-rag", 0.99, h100(2, 950, Group{1, "70b2", "conv", 0.05, 1}, Group{1, "embed", "share", 0.2, 1})},
		{"team-hot-and-tail", 0.95, h100(3, 950, Group{1, "8b", "r1", 1, 1}, Group{20, "8b", "conv", 0.01, 1})},
		{"team-mixed", 0.95, h100(4, 950,
			Group{2, "embed", "share", 0.5, 1},
			Group{8, "8b", "conv", DefaultRatePerModel, 1},
			Group{2, "32b", "conv", DefaultRatePerModel, 1},
			Group{2, "moe", "conv", DefaultRatePerModel, 1},
			Group{2, "70b2", "conv", 0.02, 1},
			Group{1, "70b4", "conv", 0.02, 1})},
		{"team-agents", 0.95, h100(4, 950, Group{4, "27b", "agent", 1, 1}, Group{4, "moe", "agent", 1, 1},
			Group{4, "oss20b", "agent", 1, 1})},
		{"team-replicas", 0.95, h100(4, 950, Group{1, "27b", "agent", 24, 4})},
		{"team-small-gpus", 0.95, Deployment{
			"L40S",
			2,   // GPUs
			240, // GiB of host memory
			[]Group{{1, "embed", "share", 0.1, 1}, {6, "8b", "conv", 0.01, 1}, {2, "14b", "conv", 0.01, 1}, {1, "moe", "conv", 0.01, 1}},
		}},
		{"team-production", 0.98, h100(16, 2000, production...)},
		{"team-production-12", 0, h100(12, 2000, production...)},
		{"team-long-prompts", 0.94, h100(7, 1900,
			Group{32, "8b", "moon", DefaultRatePerModel, 1},
			Group{8, "14b", "moon", DefaultRatePerModel, 1})},
		{"team-long-answers", 0.94, h100(10, 1900,
			Group{32, "8b", "r1", DefaultRatePerModel, 1},
			Group{8, "14b", "r1", DefaultRatePerModel, 1})},
	}
}
