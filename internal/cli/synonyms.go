package cli

import (
	"strings"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/internal/cli/base"
)

// addSynonyms accepts the names that Slurm and Kubernetes users know for our commands and flags.
// Help mentions them, unlike the names of earlier releases (see addAliases).
func addSynonyms(root *cobra.Command) {
	const taskFilters = "partition=pool account=tenant"
	for _, x := range []struct{ path, names, flags string }{
		{"run", "", taskFilters + " job-name=name time=max-runtime mem=memory cpus-per-task=cpus chdir=dir"},
		{"ps", "jobs", taskFilters + " states=state"},
		{"queue", "", taskFilters},
		{"book", "reserve reservations", taskFilters + " start=from duration=for"},
		{"hosts", "nodes", ""},
		{"pools", "partitions", ""},
		{"quota", "quotas", ""},
		{"task", "job", ""},
		{"task requeue", "preempt", ""},
		{"task saved", "checkpoint", ""},
		{"task park", "suspend", ""},
		{"task wake", "resume", ""},
		{"task set", "", "time=max-runtime"},
	} {
		c := root
		for name := range strings.FieldsSeq(x.path) {
			c = base.Child(c, name)
		}
		c.Aliases = append(c.Aliases, strings.Fields(x.names)...)
		base.AcceptFlags(c, x.flags)
	}
}
