package gputype

import (
	"cmp"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
)

// The labels in which a job records what it asked for. The task has only the kinds that result from both.
const (
	PartitionLabel = "slurm.partition" // the value of --partition
	KindLabel      = "slurm.kind"      // the GPU models that its GPU type and constraint allow, separated by "|"
)

// IsSlurmJob reports whether sbatch, srun or salloc submitted a task. They always record its number of tasks.
func IsSlurmJob(t apitype.Task) bool { return t.Labels["slurm.ntasks"] != "" }

// Namer says which partition a task is in. As in Slurm, a queued job is in all that it asked for, and one that has started
// is in the first of them that has its GPUs. The names are those that sinfo lists.
type Namer struct {
	site       apitype.SlurmSite
	partitions Partitions
	resolved   map[string][]Choice // by label, which the tasks of a listing mostly share
}

// NewNamer returns a namer for one goroutine.
func NewNamer(site apitype.SlurmSite) Namer {
	return Namer{site, PartitionsOf(site), map[string][]Choice{}}
}

// Name sets the partition of a task and of its earlier attempts.
func (n Namer) Name(t *apitype.Task) {
	asked := n.resolve(t.Labels[PartitionLabel])
	for i, a := range t.EarlierAttempts {
		t.EarlierAttempts[i].Partition, _ = n.ofRun(asked, a.Pool, a.Kind, t.Kinds)
	}
	if hasStarted := t.State != "queued" && (t.Started != nil || len(t.Members) > 0); hasStarted {
		t.Partition, t.PartitionAliases = n.ofRun(asked, t.Pool, t.Kind, t.Kinds)
		return
	}

	var names []string
	for _, c := range asked {
		if c.Pool == t.Pool && (len(t.Kinds) == 0 || slices.ContainsFunc(t.Kinds, c.Has)) {
			t.PartitionAliases = append(t.PartitionAliases, c.Names...)
			kinds := t.Kinds
			if len(asked) > 1 && c.Models == nil { // Beside other names, that of a whole pool stands for itself.
				kinds = nil
			}
			if name := cmp.Or(n.listedName(c, kinds), t.Pool); !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
	}
	if t.Partition = strings.Join(names, ","); names == nil {
		t.Partition = n.partitions.Covering(t.Pool, t.Kinds)
	} else if t.Partition == t.Pool {
		t.Partition = ""
	}
}

// ofRun names the partition of an attempt that had GPUs of a kind, or none, and returns the name by which it was asked for.
func (n Namer) ofRun(asked []Choice, pool, kind string, accepted []string) (partition string, aliases []string) {
	got := accepted // A job that accepts any kind is simply in its pool.
	if kind != "" && len(accepted) > 0 {
		got = []string{kind}
	}
	for _, c := range asked {
		if c.Pool == pool && (kind == "" || c.Has(kind)) {
			return n.listedName(c, got), c.Names
		}
	}
	return n.partitions.Covering(pool, got), nil
}

// listedName is the name that sinfo has for a job of some kinds that asked for one partition. It is "" for the pool's.
func (n Namer) listedName(c Choice, kinds []string) string {
	if c.Models == nil {
		return n.partitions.Covering(c.Pool, kinds)
	}
	if slices.ContainsFunc(n.partitions, func(p Partition) bool { return p.Name == c.Names[0] }) {
		return c.Names[0]
	}
	i := slices.IndexFunc(n.partitions, func(p Partition) bool { return p.Pool == c.Pool && slices.Equal(p.Models, c.Models) })
	if i < 0 {
		return n.partitions.Covering(c.Pool, kinds)
	}
	return n.partitions[i].Name
}

// resolve returns one choice for each name that a submission has used. If it knew none, it took the only pool for all.
func (n Namer) resolve(list string) []Choice {
	if choices, done := n.resolved[list]; done {
		return choices
	}
	var known, unknown []Choice
	for _, name := range splitList(list) {
		if c, isKnown := Resolve(n.site, name); !isKnown {
			unknown = append(unknown, c)
		} else if c.Check() == nil {
			known = append(known, c)
		}
	}
	if known == nil {
		known = unknown
	}
	n.resolved[list] = known
	return known
}
