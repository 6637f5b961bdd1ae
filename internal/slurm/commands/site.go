package commands

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/gputype"
	"github.com/gpupool/gpupool/internal/slurm/hostlist"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

// fetchSite fetches the description of the cluster (the "site") that a job's options are resolved against: its pools,
// node types, the admin's aliases for Slurm names, and the caller's team. The result has only what the options need.
func fetchSite(ctx context.Context, api *client.Client, opts job.Options) (apitype.SlurmSite, error) {
	if opts.Last("partition", "constraint", "exclusive", "nodelist", "exclude", "nodes", "ntasks",
		"gres", "gpus", "gpus-per-node", "gpus-per-task").Name != "" { // One of them was given.
		return api.SlurmSite(ctx)
	}
	if opts.Get("account") != "" {
		return apitype.SlurmSite{}, nil
	}
	site, err := api.SlurmSite(ctx)
	return apitype.SlurmSite{Team: site.Team}, err
}

// selectNodes applies a job's partitions, GPU type and constraint, which must all hold. It sets the task's pool, and
// narrows s.nodeTypes to the node types that the job may use.
//
// Each of the three may be an alias, which the admin has mapped to a pool, a GPU model or both. The first that names a
// pool selects it, and the default is the server's first pool. The GPU models then filter that pool's node types.
func (inv *invocation) selectNodes(s *submission, opts job.Options) error {
	r := &s.job.Request
	typed := r.GPUType
	gpuType, mapped := gputype.FindAlias(s.site.GPUTypes, r.GPUType)
	if r.GPUType == "" {
		gpuType = apitype.SlurmAlias{} // The pattern * would match even the empty name.
	} else if mapped {
		r.GPUType = gpuType.Model
	}
	partition, err := inv.choosePartition(s.site, opts.Get("partition"), apitype.SlurmAlias{Pool: gpuType.Pool, Model: r.GPUType})
	if err != nil {
		return err
	}

	// Choose the pool.
	terms := constraintTerms(opts.Get("constraint"))
	s.spec.Pool = cmp.Or(namedPool(s.site, partition), gpuType.Pool)
	for _, feature := range slices.Concat(terms...) {
		alias, _ := gputype.FindAlias(s.site.Constraints, feature)
		s.spec.Pool = cmp.Or(s.spec.Pool, alias.Pool)
	}
	if len(s.site.Pools) == 0 { // No option needs the site.
		return nil
	}
	if gpuType.Pool != "" && gpuType.Pool != s.spec.Pool && r.GPUType == "" { // Nothing else would be left of the type.
		return fmt.Errorf("%sGPUs of the type %s are in partition %s, not in %s", console.ImpossibleRequest, typed, gpuType.Pool, opts.Get("partition"))
	}

	// Start from all node types of that pool, and narrow them by GPU model.
	inPool := gputype.InPool(s.site, cmp.Or(s.spec.Pool, s.site.Pools[0]))
	s.nodeTypes = inPool
	// Once a GPU type has narrowed s.nodeTypes, their models replace it in the request. A MIG profile, or a type that
	// matches no node, is left for the server to accept or reject.
	if r.GPUType != "" && migProfile(r.GPUType) == "" && s.filterByGPU(r.GPUType) {
		r.GPUType = ""
	}
	ignored, err := s.applyConstraint(terms, inPool)
	for _, term := range ignored {
		inv.Warnf("--constraint=%s has no effect: no node has that feature; %s", term, constraintAdvice)
	}
	if err != nil {
		return err
	}
	if s.filteredByGPU {
		s.spec.Labels[gputype.KindLabel] = strings.Join(gputype.Models(s.nodeTypes), "|")
	}
	return inv.applyPartition(s, partition, opts)
}

// constraintTerms reads --constraint as terms that must all hold, each with its alternatives. Brackets
// and counts are dropped, because all nodes of a job are alike.
// For example, "[a100|h100]&ib*2" becomes {{"a100", "h100"}, {"ib"}}.
func constraintTerms(text string) (terms [][]string) {
	text = regexp.MustCompile(`\*\d+|[][() ]`).ReplaceAllString(text, "")
	for _, term := range strings.FieldsFunc(text, func(r rune) bool { return r == '&' || r == ',' }) {
		terms = append(terms, strings.Split(term, "|"))
	}
	return terms
}

const constraintAdvice = "an admin can map it to a pool or a GPU model with slurm.constraints in the server's configuration"

// applyConstraint narrows s.nodeTypes to those that satisfy every term of --constraint. A feature counts if it is an
// alias, or describes a GPU that the pool has. A term without such a feature is ignored, and returned.
func (s *submission) applyConstraint(terms [][]string, inPool []apitype.NodeType) (ignored []string, err error) {
	for _, features := range terms {
		var models []string
		for _, feature := range features {
			if alias, mapped := gputype.FindAlias(s.site.Constraints, feature); mapped {
				models = append(models, alias.Model)
			} else if len(gputype.Select(inPool, feature)) > 0 {
				models = append(models, feature)
			}
		}
		switch term := strings.Join(features, "|"); {
		case models == nil:
			ignored = append(ignored, term)
		case slices.Contains(models, "") || len(s.nodeTypes) == 0:
			// There is nothing to filter: an alias without a model accepts any GPU, or the pool has no nodes.
		case !s.filterByGPU(models...): // The call narrows s.nodeTypes, unless no node type would be left.
			return ignored, fmt.Errorf("%sno node has the feature %s and also meets the job's other constraints; %s",
				console.ImpossibleRequest, term, constraintAdvice)
		}
	}
	return ignored, nil
}

// filterByGPU keeps the node types whose GPU matches one of the names. If none matches, it changes nothing and returns
// false.
func (s *submission) filterByGPU(names ...string) bool {
	kept := gputype.Select(s.nodeTypes, names...)
	if len(kept) > 0 {
		s.nodeTypes = kept
		s.filteredByGPU = true
	}
	return len(kept) > 0
}

// warnIgnoredHosts warns that --nodelist and --exclude are ignored, unless every possible placement satisfies them.
func (inv *invocation) warnIgnoredHosts(s *submission, opts job.Options) {
	wanted, _ := hostlist.Expand(opts.Get("nodelist"))
	excluded, _ := hostlist.Expand(opts.Get("exclude"))
	var hosts []string
	for _, n := range s.nodeTypes {
		hosts = append(hosts, n.Hosts...)
	}
	if hosts == nil || slices.ContainsFunc(hosts, func(host string) bool { return !slices.Contains(wanted, host) }) {
		inv.WarnIgnored(opts, "the scheduler chooses the nodes", "nodelist")
	}
	if hosts == nil || slices.ContainsFunc(hosts, func(host string) bool { return slices.Contains(excluded, host) }) {
		inv.WarnIgnored(opts, "the scheduler chooses the nodes", "exclude")
	}
}
