package pool

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
)

// withGPURanges lets a command that takes GPUs by number take several in one argument.
func (a *app) withGPURanges(c *cobra.Command) *cobra.Command {
	run := c.RunE
	c.Long += "\nGPU can also be a range such as 0-3, the name of a host, or all."
	c.RunE = a.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
		names, err := expandGPUs(ctx, api, args)
		if err != nil {
			return err
		}
		return run(c, names)
	})
	return c
}

// expandGPUs replaces ranges (0-3), lists (0,2), host names and "all" by the numbers of their GPUs.
func expandGPUs(ctx context.Context, api *client.Client, names []string) ([]string, error) {
	names = strings.Split(strings.Join(names, ","), ",")
	isNumber := func(name string) bool { _, err := strconv.Atoi(name); return err == nil }
	if !slices.ContainsFunc(names, func(name string) bool { return !isNumber(name) }) {
		return names, nil
	}
	gpus, err := client.All(api.GPUs(ctx, client.GPUQuery{}))
	return selectGPUs(gpus, names), err
}

// selectGPUs keeps a name that selects nothing, such as a UUID, for the server to resolve or refuse.
func selectGPUs(gpus []apitype.GPU, names []string) (out []string) {
	for _, name := range names {
		from, to, _ := strings.Cut(name, "-")
		first, errFirst := strconv.Atoi(from)
		last, errLast := strconv.Atoi(to)
		isRange, before := errFirst == nil && errLast == nil, len(out)
		for _, g := range gpus {
			inRange := isRange && first <= g.GPU && g.GPU <= last
			if inRange || name == "all" || name == g.Host {
				out = append(out, fmt.Sprint(g.GPU))
			}
		}
		if len(out) == before {
			out = append(out, name)
		}
	}
	return out
}
