package models

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/lazyregexp"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/hub"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/sizing"
)

var hubModel = lazyregexp.New(`^(?:(?:https://)?(?:huggingface|hf)\.co/)?(\w[\w.-]*/\w[\w.-]*(?::[\w.-]+)?)/?$`)

// modelSource returns the hub ID or the absolute path that a word names, and a name for that model. The
// source is "" if the word is no model, but perhaps a program.
func modelSource(word string) (source, name string) {
	path, _ := cmdenv.ExpandHome(word) // A word that it cannot expand is no path.
	info, err := os.Stat(path)
	switch id := hubModel().FindStringSubmatch(word); {
	case filepath.Ext(word) == ".gguf", err == nil && info.IsDir() && (isLocalPath(word, path) || filepath.IsAbs(path)):
		path, _ = filepath.Abs(path)
		return path, strings.TrimSuffix(filepath.Base(path), ".gguf")
	case id != nil && err != nil:
		return id[1], id[1]
	}
	return "", ""
}

// sharedCache is where root downloads models for engines of another user, who cannot enter root's home.
const sharedCache = "/var/cache/gpupool/huggingface"

// sourceAdder chooses the command for a model that is given only by its source.
type sourceAdder struct {
	app     *app
	spec    *apitype.ModelSpec
	host    apitype.ModelHost
	perHost int // GPUs
}

// chooseCommand fills in a model's command, after downloading it if its source is a hub ID.
func (a *app) chooseCommand(ctx context.Context, api *client.Client, spec *apitype.ModelSpec, source string) error {
	host, err := api.ModelHost(ctx, spec.Pool)
	if err != nil {
		return err
	}
	if !isThisHost(host) || spec.Image != "" {
		return fmt.Errorf("its engine would not see this machine's files: run this on the server's machine without an image, or give the command, as in gpupool models add NAME -- vllm serve %s --port '$PORT'", source)
	}
	perHost, err := mostGPUsPerHost(ctx, api, spec.Pool)
	if err != nil {
		return err
	}
	host.Programs = merged(host.Programs, engine.Installed())
	s := sourceAdder{a, spec, host, perHost}
	if !filepath.IsAbs(source) {
		if source, err = s.download(ctx, source); err != nil {
			return err
		}
	}
	files, err := modelfile.Read(source, "", nil)
	if err != nil {
		return err
	}
	kind, err := s.chooseEngine(files.Format == modelfile.GGUF)
	if err != nil {
		return err
	}
	spec.Engine, spec.Command = kind.Name, s.fit(kind, files)
	fmt.Fprintln(a.Err, "command:", strings.ReplaceAll(quoteWords(spec.Command), "$PORT", "'$PORT'"))
	return nil
}

func isThisHost(host apitype.ModelHost) bool {
	name, err := os.Hostname()
	return err == nil && name == host.Hostname
}

func (s sourceAdder) chooseEngine(gguf bool) (engine.Kind, error) {
	suited := engine.NamesWhere(func(k engine.Kind) bool { return k.Serve != nil && k.GGUF == gguf })
	advice := "install vLLM (pip install vllm), or add a GGUF version of the model for llama.cpp"
	if gguf {
		advice = "install llama.cpp, so that llama-server is in your PATH"
	}
	if wanted := s.spec.Engine; wanted != "" {
		if !slices.Contains(suited, wanted) {
			return engine.Kind{}, cmdenv.Usagef("--engine: expected %s for this model's format, got %s", strings.Join(suited, " or "), wanted)
		}
		suited, advice = []string{wanted}, "install it, or leave out --engine"
	}
	for _, name := range suited {
		if s.host.Programs[name] != "" {
			return engine.Find(name)
		}
	}
	return engine.Kind{}, fmt.Errorf("no engine for this model is installed: %s is neither in your PATH nor in the server's; %s", strings.Join(suited, " or "), advice)
}

// download returns the path of a hub model. All that can be refused is refused before the first byte.
func (s sourceAdder) download(ctx context.Context, source string) (string, error) {
	env := slices.Concat(s.host.Env, os.Environ())
	if os.Geteuid() == 0 && s.host.UID != 0 && hub.Cache(hub.Inherited(env)) == "" {
		env = append(env, "HF_HUB_CACHE="+filepath.Join(sharedCache, "hub"))
	}
	cache, err := filepath.Abs(hub.Cache(env))
	if err != nil || hub.Cache(env) == "" {
		return "", errors.New("there is no home directory to download into: set HF_HOME")
	}
	id, quantization, _ := strings.Cut(source, ":")
	repo, err := hub.Find(ctx, id, env)
	if err != nil {
		if cached, missing := modelfile.Read(source, "", []string{"HF_HUB_CACHE=" + cache}); missing == nil && errors.Is(err, hub.ErrUnreachable) {
			return cached.Path, nil
		}
		return "", err
	}
	byName := map[string]hub.File{}
	for _, f := range repo.Files {
		byName[f.Name] = f
	}
	names, gguf, err := modelfile.Needed(id, slices.Sorted(maps.Keys(byName)), quantization)
	if err != nil {
		return "", err
	}
	files := slices.DeleteFunc(repo.Files, func(f hub.File) bool { return !slices.Contains(names, f.Name) })
	if _, err := s.chooseEngine(gguf != ""); err != nil {
		return "", err
	}
	if err := s.checkSize(repo, files); err != nil && gguf == "" { // llama.cpp keeps in host memory what does not fit.
		return "", err
	}
	missing := repo.Missing(files, cache)
	if missing > 0 {
		fmt.Fprintf(s.app.Err, "downloading %s (%.2f GiB) to %s\n", source, float64(missing)/(1<<30), cache)
	}
	bar := s.app.ByteProgress(id, max(missing, 1))
	defer bar.Close()
	dir, err := repo.Download(ctx, files, cache, bar)
	return filepath.Join(dir, gguf), err
}

// checkSize refuses weights that are larger than all GPUs of a host.
func (s sourceAdder) checkSize(repo *hub.Repo, files []hub.File) error {
	bytes := -2 * repo.Stats.Parameters["F32"] // They are loaded in 16 bits.
	for _, f := range files {
		bytes += f.Size
	}
	if s.spec.FP8 {
		bytes /= 2
	}
	if have := s.host.GPUMiB * int64(s.perHost); have > 0 && bytes>>20 > have {
		return fmt.Errorf("model %s can never fit: its weights take %s, and the GPUs of a host have at most %s together: use a quantised version", s.spec.Name, formatGiB(bytes>>20), formatGiB(have))
	}
	return nil
}

// fit returns the command for the model on the GPUs that it can get.
func (s sourceAdder) fit(kind engine.Kind, files modelfile.Info) []string {
	r := engine.Recipe{Program: s.host.Programs[kind.Name], Path: files.Path, Name: s.spec.Name, ChatTemplate: modelfile.ChatTemplate(files.Path), Encoder: files.KV.None(), GPUs: 1}
	deviceMiB, most := s.host.GPUMiB, s.perHost
	if task, err := (apitype.TaskSpec{GPUs: s.spec.GPUs, Command: []string{r.Program}}).Work(); err == nil && s.spec.GPUs != "" {
		r.GPUs, most = task.Request.GPUs, 0
		deviceMiB = cmp.Or(task.Request.GPUMemMiB, deviceMiB*int64(cmp.Or(task.Request.Milli, 1000))/1000)
	}
	in := sizing.Input{Kind: kind, Files: files}
	if s.spec.FP8 {
		in.Options.WeightBits = 8
	}
	return kind.Serve(in.Choose(r, deviceMiB, most))
}

// passHubVariables gives an engine on this machine the shell's HF_HOME and its relatives.
func (a *app) passHubVariables(ctx context.Context, api *client.Client, s *apitype.ModelSpec) {
	if s.Base != "" || s.Image != "" {
		return
	}
	name := func(entry string) string { name, _, _ := strings.Cut(entry, "="); return name }
	given := func(variable string) bool {
		return slices.ContainsFunc(slices.Concat(s.Env, s.Secrets), func(entry string) bool { return name(entry) == variable })
	}
	if os.Getenv("HF_TOKEN") != "" && !given("HF_TOKEN") && !slices.ContainsFunc(s.Command, func(word string) bool { return strings.Contains(word, "/snapshots/") }) {
		fmt.Fprintln(a.Err, "note: your HF_TOKEN is not passed on. If the engine needs it: gpupool secrets set HF_TOKEN --tenant models, and add --secret HF_TOKEN")
	}
	variables := slices.DeleteFunc(hub.Inherited(os.Environ()), func(entry string) bool { return given(name(entry)) })
	if len(variables) == 0 {
		return
	}
	host, _ := api.ModelHost(ctx, s.Pool) // An older server counts as another machine.
	variables = slices.DeleteFunc(variables, func(entry string) bool { return slices.Contains(host.Env, entry) })
	names := format.List(variables, ", ", name)
	switch {
	case len(variables) == 0:
	case isThisHost(host):
		s.Env = append(variables, s.Env...)
		fmt.Fprintln(a.Err, "note: its engine gets your", names)
	default:
		fmt.Fprintf(a.Err, "note: its engine runs elsewhere, and does not get your %s: pass on what it needs with -e\n", names)
	}
}

// mostGPUsPerHost returns the size of the largest host of a pool, or of all pools if none is named.
func mostGPUsPerHost(ctx context.Context, api *client.Client, pool string) (most int, _ error) {
	hosts, err := client.All(api.Hosts(ctx))
	for _, h := range hosts {
		if pool == "" || h.Pool == pool {
			most = max(most, len(h.GPUs))
		}
	}
	return most, err
}
