package admin

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/models"
	"github.com/gpupool/gpupool/internal/input"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/server/datadir"
)

// serveFlags holds the configuration keys that have command-line flags.
type serveFlags struct {
	config.Config
	file           string
	adopt, exclude []string
	verbose        bool
}

func (s *serveFlags) register(c *cobra.Command, verboseUsage string) {
	f := c.Flags()
	f.StringVar(&s.file, "config", "", "configuration file (see gpupool config)")
	f.StringVar(&s.Server.Listen, "listen", "", "address of the API (default 127.0.0.1:8470); port 0 picks a free one")
	f.StringVar(&s.Journal.URL, "journal", "", "Redis URL for high availability, such as redis://127.0.0.1:6379 (default: journal.db in the data directory)")
	f.StringVar(&s.Server.Fake, "fake", "", "fake GPUs, such as 8xH100-80GB or 2x8xA100-80GB")
	f.BoolVar(&s.Kubernetes.Serve, "kubernetes", false, "schedule the GPUs of the Kubernetes cluster in kubectl's current context")
	f.StringSliceVar(&s.adopt, "adopt", nil, "NVIDIA GPUs, by index or UUID, to manage even though they have idle processes or MIG instances")
	f.StringSliceVar(&s.exclude, "exclude", nil, "NVIDIA GPUs, by index or UUID, to leave unmanaged")
	f.BoolVar(&s.Server.Insecure, "insecure", false, "accept remote clients without TLS, as behind a proxy that terminates it")
	f.BoolVarP(&s.verbose, "verbose", "v", false, verboseUsage)
}

// options merges the flags, the configuration file and the defaults, in that order of precedence.
func (s *serveFlags) options(c *cobra.Command, a *app) (ServeOptions, error) {
	cfg := config.Default()
	var err error
	if s.file != "" {
		if cfg, err = s.load(a); err != nil {
			return ServeOptions{}, err
		}
	}
	fromFile := cfg
	// The flags are bound to fields of s.Config. Replace it with cfg, and then put the given flags back on top.
	reapplyFlags(c, func() { s.Config = cfg })
	cfg = s.Config
	cfg.NVIDIA.Adopt = append(cfg.NVIDIA.Adopt, s.adopt...)
	cfg.NVIDIA.Exclude = append(cfg.NVIDIA.Exclude, s.exclude...)
	if c.Flags().Changed("journal") {
		if err := cfg.Check(); err != nil {
			return ServeOptions{}, cmdenv.Usage(err)
		}
	}
	if err := cfg.CheckPools(); err != nil {
		return ServeOptions{}, cmdenv.Usage(err)
	}
	explicitDataDir := a.Flags.Data != "" || cfg.Server.Data != "" || os.Getenv("GPUPOOL_DATA") != ""
	if cfg.Server.Data, err = cmdenv.DataDir(cmp.Or(a.Flags.Data, cfg.Server.Data)); err != nil {
		return ServeOptions{}, err
	}
	if cfg.Server.Socket == "" {
		cfg.Server.Socket = datadir.SocketPath(cfg.Server.Data, explicitDataDir)
	}
	o := ServeOptions{Config: cfg, File: fromFile, Version: a.Version, Verbose: s.verbose, Err: a.Err}
	o.ConfigFile = s.file
	o.Reload = func() (config.Config, error) {
		// An editor on a full disk leaves an empty file, which would remove every quota and model.
		// The pattern looks for any "key:" outside a comment.
		if text, err := input.ReadFile(s.file); err == nil && !regexp.MustCompile(`(?m)^[^#\n]*:`).Match(text) {
			return cfg, fmt.Errorf("%s has no settings: to remove all tenants and models, write tenants: []", s.file)
		}
		return s.load(a)
	}
	return o, nil
}

// load reads the configuration file. Relative paths of models are relative to its directory.
func (s *serveFlags) load(a *app) (config.Config, error) {
	cfg, err := a.loadConfig(s.file)
	if err != nil {
		return cfg, err
	}
	dir, err := filepath.Abs(filepath.Dir(s.file))
	for i := range cfg.Models {
		models.ResolvePaths(&cfg.Models[i], dir)
	}
	return cfg, err
}

func (a *app) serveCmd() *cobra.Command {
	var s serveFlags
	c := &cobra.Command{
		Use:   "serve",
		Short: "Run the server",
		Args:  cobra.NoArgs,
		Long: `Runs the scheduler, the API and the model endpoint. Tasks keep running when the server stops, and
are reattached when it starts. SIGHUP reloads the tenants and models of the configuration file.`,
		Example: `  gpupool serve
  gpupool serve --fake 8xH100-80GB
  gpupool serve --kubernetes
  gpupool serve --config gpupool.yaml`,
		RunE: func(c *cobra.Command, _ []string) error {
			o, err := s.options(c, a)
			if err != nil {
				return err
			}
			o.Ready = func(url, data, hardware string) {
				data, _ = filepath.Abs(data)
				systemWide := o.Config.Server.Socket == datadir.SystemSocket
				dataFlag := "" // The suggested command is typed in another shell, which may lack this --data.
				if defaultDir, err := cmdenv.DataDir(""); (err != nil || defaultDir != data) && !systemWide {
					dataFlag = "--data " + data + " "
				}
				takesPrecedence := !systemWide && dataFlag == "" && !a.NamesDataDir()
				if takesPrecedence && datadir.Listens(datadir.FindSystemSocket()) {
					a.PrintErrln("gpupool: a system-wide server is already running. Your commands use this new one until you stop it")
				}
				exampleFlags := "--gpus 1/7"
				if o.Config.Kubernetes.Serve {
					exampleFlags = "--gpus 1 --image busybox"
				}
				_ = a.PrintResult(map[string]string{"url": url, "data": data, "hardware": hardware, "version": a.Version}, // The server runs even if this cannot be written.
					"gpupool %s serves on %s\n  page      the same address, with the token in %s\n  data      %s\n  hardware  %s\n"+
						"  try       gpupool run %s%s echo hello",
					a.Version, url, adminTokenFile(data), data, hardware, dataFlag, exampleFlags)
			}
			return a.Serve(c.Context(), o)
		},
	}
	s.register(c, "log every API request")
	return c
}

// adminTokenFile returns the file that holds the admin token. A supplied credential takes
// precedence over the data directory.
func adminTokenFile(data string) string {
	if datadir.Credential(datadir.AdminToken) != "" {
		return filepath.Join(os.Getenv("CREDENTIALS_DIRECTORY"), datadir.AdminToken)
	}
	return filepath.Join(data, datadir.AdminToken)
}

// ServeOptions are the configuration of serve, and its callbacks.
type ServeOptions struct {
	Config  config.Config
	File    config.Config // Config without the flags
	Version string
	Verbose bool
	Ready   func(url, data, hardware string) // called once the API answers
	Err     io.Writer

	// ConfigFile is empty without --config. Reload reads it again.
	ConfigFile string
	Reload     func() (config.Config, error)
}

// reapplyFlags calls overwrite, which replaces the variables bound to c's flags. It then sets the flags given on the
// command line again, so that they take precedence. It skips list flags.
func reapplyFlags(c *cobra.Command, overwrite func()) {
	given := map[*pflag.Flag]string{}
	c.Flags().Visit(func(f *pflag.Flag) {
		if _, list := f.Value.(pflag.SliceValue); !list {
			given[f] = f.Value.String()
		}
	})
	overwrite()
	for f, text := range given { // map order is irrelevant: each flag sets a separate variable
		_ = f.Value.Set(text) // It was parsed once already.
	}
}
