package admin

import (
	"cmp"
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"github.com/goccy/go-yaml"
	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/deploy/prometheus"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/server/config"
)

func (a *app) configCmd() *cobra.Command {
	var schema, rules bool
	c := &cobra.Command{
		Use: "config [FILE]", Short: "Print the default configuration, or validate a configuration file",
		Example: `  gpupool config >gpupool.yaml        every key with its default and description
  gpupool config gpupool.yaml         validate a file
  gpupool config --rules >/etc/prometheus/gpupool.rules.yml`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(c *cobra.Command, args []string) error {
			switch {
			case schema:
				b, err := config.Schema()
				if err != nil {
					return err
				}
				return a.printDocument(string(b) + "\n")
			case rules:
				return a.printDocument(prometheus.Rules)
			case len(args) == 0:
				return a.printDocument(config.Example())
			}
			cfg, err := a.checkConfig(c.Context(), args[0])
			if err != nil {
				return err
			}
			for _, w := range a.unmatched(c.Context(), cfg) {
				a.PrintErrf("gpupool: warning: %s: %s\n", args[0], format.Printable(w))
			}
			return a.PrintResult(cfg.WorkPools(), "%s is valid: %d pool(s)", args[0], len(cfg.WorkPools()))
		},
	}
	c.Flags().BoolVar(&schema, "schema", false, "print the JSON Schema of the configuration, for editors")
	c.Flags().BoolVar(&rules, "rules", false, "print Prometheus recording and alerting rules")
	c.MarkFlagsMutuallyExclusive("schema", "rules")
	return c
}

// checkConfig fails with all that a server would refuse: the file, entries of its lists, files that it names, or tokens.
func (a *app) checkConfig(ctx context.Context, path string) (config.Config, error) {
	cfg, err := a.loadConfig(path)
	if err != nil {
		return cfg, err
	}
	if a.CheckConfig != nil {
		served := cfg
		served.Server.Data, _ = cmdenv.DataDir(cmp.Or(a.Flags.Data, cfg.Server.Data)) // A user without a home can still check the rest.
		err = a.CheckConfig(ctx, served)
	}
	return cfg, errors.Join(cfg.Refused.Err(), err)
}

// unmatched compares a configuration's rules with the running server, or without one with this machine's GPUs.
func (a *app) unmatched(ctx context.Context, c config.Config) []string {
	ask := func(question func(context.Context, *client.Client)) {
		ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
		defer cancel()
		if api, err := a.Connect(); err == nil {
			question(ctx, api)
		}
	}
	nodes := func() []apitype.NodeType {
		var site apitype.SlurmSite
		ask(func(ctx context.Context, api *client.Client) { site, _ = api.SlurmSite(ctx) })
		if len(site.Nodes) == 0 && a.ProbeNodes != nil {
			return a.ProbeNodes(ctx, c)
		}
		return site.Nodes
	}
	tenants := sync.OnceValue(func() map[string]apitype.Tenant {
		byName := map[string]apitype.Tenant{}
		ask(func(ctx context.Context, api *client.Client) {
			all, _ := api.Tenants(ctx)
			for _, t := range all {
				byName[t.Name] = t
			}
		})
		return byName
	})
	return c.Unmatched(config.Machine{
		Nodes:     sync.OnceValue(nodes),
		HasTenant: func(name string) bool { return tenants()[name].Name != "" },
		HasToken:  func(name string) bool { return tenants()[name].Tokens > 0 },
	})
}

// loadConfig reads a configuration file as the server does, and prints its warnings.
func (a *app) loadConfig(path string) (config.Config, error) {
	cfg, err := config.LoadValid(path)
	for _, w := range cfg.Warnings {
		a.PrintErrf("gpupool: warning: %s: %s\n", path, w)
	}
	return cfg, err
}

// printDocument prints YAML or JSON text unchanged, including its comments. With -o json it converts YAML.
func (a *app) printDocument(text string) error {
	if a.Flags.Output == "json" {
		b, err := yaml.YAMLToJSON([]byte(text))
		if err != nil {
			return err
		}
		text = string(b)
	}
	_, err := io.WriteString(a.Out, text)
	return err
}
