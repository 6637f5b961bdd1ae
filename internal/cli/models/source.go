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
	"strconv"
	"strings"
	"syscall"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/hub"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/sizing"
)

// source is the location of a model: a repository on the Hugging Face Hub, or a local path. The zero value means that
// no source was given.
type source struct {
	hub.Source
	path string

	replaces *apitype.ModelSpec // the present definition, in models set
}

// modelSource parses an argument as a hub ID or a model's path, and derives a default name. The name is "" if the
// argument is neither; it may then be a program.
func modelSource(word string) (_ source, name string) {
	path, _ := cmdenv.ExpandHome(word) // On error, word is not treated as a path.
	info, err := os.Stat(path)
	exists := err == nil
	owner, _, _ := strings.Cut(word, "/")
	_, ownerDirErr := os.Stat(owner)
	hubSource, isHubID := hub.ParseSource(word, os.Environ())
	_, readErr := modelfile.Read(path, "", nil)
	// A mistyped path such as models/small.gguf also has the form OWNER/NAME.
	ggufInLocalDir := ownerDirErr == nil && filepath.Ext(word) == ".gguf"
	switch {
	case isHubID && !exists && !ggufInLocalDir:
		// The default name is ID, or ID:VARIANT without a .gguf extension.
		return source{Source: hubSource}, strings.TrimSuffix(strings.TrimSuffix(hubSource.ID+":"+hubSource.Variant, ".gguf"), ":")
	case strings.Contains(word, "://"): // any other URL is not a source
	case filepath.Ext(word) == ".gguf",
		readErr == nil, // recognised by its content: Ollama's files have no extension
		exists && info.IsDir() && (isLocalPath(word, path) || filepath.IsAbs(path)):
		path, _ = filepath.Abs(path)
		return source{path: path}, strings.TrimSuffix(filepath.Base(path), ".gguf")
	}
	return source{}, ""
}

// splitSource recognises [NAME] SOURCE [-- FLAGS], and returns the source and the arguments with the name first. SOURCE
// stays in the arguments as a placeholder for the engine's executable, which is chosen later. dash is the number of
// arguments before --, or -1.
//
//	Qwen/Qwen3-8B                   a source; its default name is prepended
//	chat Qwen/Qwen3-8B -- --seed 1  a name, a source and flags for the engine
//	chat -- vllm serve …            no source; the arguments are returned unchanged
func splitSource(args []string, dash int) (source, []string, error) {
	if dash < 0 {
		dash = len(args)
	}
	isCommand := dash < len(args) && !strings.HasPrefix(args[dash], "-")
	// There is no source unless one or two arguments precede the --. There is none in NAME -- COMMAND either.
	if dash == 0 || dash > 2 || (dash == 1 && isCommand) {
		return source{}, args, nil
	}

	// The source, if there is one, is the last argument before the --.
	word := args[dash-1]
	from, name := modelSource(word)
	isSource := name != ""
	switch {
	case !isSource && strings.Contains(word, ":"):
		return from, nil, cmdenv.Usagef("expected a Hugging Face ID or URL, or a path, got %q. Ollama's names and other sites are not supported: "+
			"find the model at https://huggingface.co/models?library=gguf, and type its ID, "+
			"as in gpupool models add qwen3:8b Qwen/Qwen3-8B-GGUF:Q4_K_M", word)
	case isSource && isCommand:
		return from, nil, cmdenv.Usagef("expected flags after the source and --, got %q: leave out the source to give a whole command", args[dash])
	case isSource && dash == 1:
		args = append([]string{name}, args...)
	}
	return from, args, nil
}

// sharedCache is where root downloads models if the engine runs as another user and cannot read root's home.
const sharedCache = "/var/cache/gpupool/huggingface"

// sourceResolver chooses the command for a model that is given only by its source.
type sourceResolver struct {
	app            *app
	api            *client.Client
	spec           *apitype.ModelSpec
	host           apitype.ModelHost
	maxGPUsPerHost int // GPUs of the pool's largest host
}

// resolveSource fills in a model's command or an adapter's path, after downloading it if it is on the hub.
func (a *app) resolveSource(ctx context.Context, api *client.Client, spec *apitype.ModelSpec, from source) error {
	if from == (source{}) {
		return nil
	}
	host, err := api.ModelHost(ctx, spec.Pool)
	if err != nil {
		return err
	}
	if !isThisHost(host) {
		return fmt.Errorf("its engine would not see this machine's files: "+
			"run this on the server's machine, or give the command, "+
			"as in gpupool models add NAME -- vllm serve %s --port '$PORT'",
			from.ID+from.path)
	}
	perHost, err := largestHostGPUs(ctx, api, spec.Pool)
	if err != nil {
		return err
	}
	// Programs maps each engine to its executable. Those in this shell's PATH override the server's.
	host.Programs = merged(host.Programs, engine.Installed())
	if spec.Image != "" { // The engine is in the image, whose name may say which.
		spec.Engine = cmp.Or(spec.Engine, engine.ImageKind(spec.Image))
		for _, name := range engine.Supported() {
			kind, _ := engine.Find(name) // Cannot fail.
			host.Programs[name] = kind.Program
		}
	}
	s := sourceResolver{a, api, spec, host, perHost}
	if from.ID != "" {
		if from.path, err = s.download(ctx, from.Source); err != nil {
			return err
		}
	}
	if spec.Adapter != "" {
		spec.Adapter = from.path
		return nil
	}
	files, err := modelfile.Read(from.path, "", nil)
	if err != nil {
		return err
	}
	if command := withWeights(from.replaces, files); command != nil {
		spec.Command = append(command, spec.Command[1:]...)
	} else {
		kind, err := s.chooseEngine(files.Format == modelfile.GGUF)
		if err != nil {
			return err
		}
		s.setCommand(kind, files)
	}
	if spec.Image != "" {
		dir, _, cached := strings.Cut(files.Path, "/snapshots/") // A snapshot's files are links to the blobs beside it.
		if files.Format == modelfile.GGUF && !cached {           // It may have further parts, or a projector.
			dir = filepath.Dir(dir)
		}
		if !slices.Contains(spec.Volumes, dir+":ro") && !slices.Contains(spec.Volumes, dir) {
			spec.Volumes = append(spec.Volumes, dir+":ro")
		}
	}
	fmt.Fprintln(a.Err, "command:", strings.ReplaceAll(quoteWords(spec.Command), "$PORT", "'$PORT'"))
	return nil
}

func isThisHost(host apitype.ModelHost) bool {
	name, err := os.Hostname()
	return err == nil && name == host.Hostname
}

// chooseEngine returns the first installed engine for a model's format, GGUF or not. --engine narrows the choice to
// one.
func (s sourceResolver) chooseEngine(gguf bool) (engine.Kind, error) {
	compatible := engine.NamesWhere(func(k engine.Kind) bool { return k.Program != "" && k.GGUF == gguf })
	if wanted := s.spec.Engine; wanted != "" {
		if !slices.Contains(compatible, wanted) {
			return engine.Kind{}, cmdenv.Usagef("--engine: expected %s for this model's format, got %s",
				strings.Join(compatible, " or "), wanted)
		}
		compatible = []string{wanted}
	}
	for _, name := range compatible {
		if s.host.Programs[name] != "" {
			return engine.Find(name)
		}
	}
	kind, _ := engine.Find(compatible[0]) // Cannot fail: the name came from NamesWhere.
	advice := "activate its environment, or install it: " + kind.Install
	if user := os.Getenv("SUDO_USER"); user != "" && os.Geteuid() == 0 {
		advice += "\nsudo resets PATH. To add models without it: sudo usermod -aG gpupool " + user + ", then log in again"
	}
	return kind, fmt.Errorf("no engine for this model is installed: %s is neither in your PATH nor in the server's; %s",
		strings.Join(compatible, " or "), advice)
}

// download fetches a hub model and returns its path. All checks run before any weights are downloaded.
func (s sourceResolver) download(ctx context.Context, from hub.Source) (string, error) {
	otherUser := s.host.UID != os.Geteuid() || s.spec.User != ""
	if otherUser { // The engine's user must be able to read the files.
		previousUmask := syscall.Umask(0o022)
		defer syscall.Umask(previousUmask)
	}
	env := slices.Concat(s.host.Env, os.Environ())
	// If no variable names a cache, the default would be in root's home, which the engine cannot read.
	if os.Geteuid() == 0 && otherUser && hub.Cache(hub.Inherited(env)) == "" {
		env = append(env, "HF_HUB_CACHE="+filepath.Join(sharedCache, "hub"))
	}
	cache, err := filepath.Abs(hub.Cache(env))
	if err != nil || hub.Cache(env) == "" || os.MkdirAll(cache, 0o755) != nil { //nolint:gosec // as above
		return "", fmt.Errorf("cannot create the cache %q to download into: export HF_HOME=DIRECTORY", hub.Cache(env))
	}

	// The format is not known yet, so assume that it is not GGUF. s.check reports a missing engine later.
	kind, _ := s.chooseEngine(false)
	if s.spec.Adapter != "" {
		kind.Layout = modelfile.PEFT
	}
	from.Revision = cmp.Or(from.Revision, kind.Options(s.spec.Command, nil).Revision)
	repo, err := hub.Find(ctx, from, env, s.app.Err)
	if err != nil {
		if cached := modelfile.Cached(from, cache); cached != "" && errors.Is(err, hub.ErrUnreachable) {
			return cached, nil
		}
		return "", err
	}
	chosen, err := modelfile.Select(ctx, repo, kind.Layout)
	if err == nil {
		err = s.check(ctx, chosen, cache)
	}
	if err != nil {
		return "", err
	}

	files := slices.Collect(maps.Values(chosen.Files)) // map order is irrelevant: they are fetched in parallel
	missing := repo.MissingBytes(files, cache)
	if missing > 0 {
		fmt.Fprintf(s.app.Err, "downloading %s (%.2f GiB) to %s\n", from.ID, float64(missing)/(1<<30), cache)
	}
	bar := s.app.ByteProgress(from.ID, max(missing, 1))
	defer bar.Close()
	dir, err := repo.Download(ctx, files, cache, bar)
	return filepath.Join(dir, chosen.GGUF), err
}

// check runs the validations that do not need the model's files.
func (s sourceResolver) check(ctx context.Context, chosen modelfile.Selection, cache string) error {
	if s.spec.Adapter != "" {
		_, err := s.api.Model(ctx, cmp.Or(s.spec.Base, s.spec.Name))
		return err
	}
	kind, err := s.chooseEngine(chosen.GGUF != "")
	if err != nil {
		return err
	}
	if s.spec.FP8 {
		chosen.LoadedMiB /= 2 // FP8 halves 16-bit weights.
	}
	capacityMiB := s.host.GPUMiB * int64(s.maxGPUsPerHost)
	exceedsGPUs := capacityMiB > 0 && chosen.LoadedMiB > capacityMiB
	// Such a model may still run on llama.cpp (GGUF), which offloads layers to host memory, or with flags that quantise
	// or offload weights, which make the estimate unreliable.
	if exceedsGPUs && !kind.GGUF && !kind.Options(s.spec.Command, nil).EstimateUnreliable {
		return fmt.Errorf("model %s can never fit: its weights take %s, and the GPUs of a host have at most %s together: use a quantised version",
			s.spec.Name, formatGiB(chosen.LoadedMiB), formatGiB(capacityMiB))
	}
	if s.host.URL == "" { // An older server has no dry run.
		return nil
	}
	trial := *s.spec
	// Replace the first word, which is still SOURCE (see splitSource), with the engine's executable.
	trial.Command = append([]string{s.host.Programs[kind.Name]}, s.spec.Command[1:]...)
	trial.Dir = cmp.Or(trial.Dir, cache) // The server checks that the engine's user can read it.
	return s.api.CheckModel(ctx, trial)
}

// setCommand builds the engine's command line and stores it in the spec, sized for the GPUs that the model can get.
func (s sourceResolver) setCommand(kind engine.Kind, files modelfile.Info) {
	recipe := engine.Recipe{
		Program:      s.host.Programs[kind.Name],
		Path:         files.Path,
		Name:         s.spec.Name,
		ChatTemplate: modelfile.ChatTemplate(files.Path),
		Files:        files,
		GPUs:         1,
		Flags:        s.spec.Command[1:], // The first word is still SOURCE (see splitSource).
	}
	deviceMiB, maxGPUs := s.host.GPUMiB, s.maxGPUsPerHost
	// --gpus fixes the size. It is parsed as a task's request, in which Milli is a fraction of a GPU in thousandths.
	if task, err := (apitype.TaskSpec{GPUs: s.spec.GPUs, Command: []string{recipe.Program}}).Work(); err == nil &&
		s.spec.GPUs != "" {
		recipe.GPUs = task.Request.GPUs
		maxGPUs = 0 // Choose must not add GPUs.
		// Use the requested memory, or else the requested fraction of the GPU's. Milli is 0 for whole GPUs.
		deviceMiB = cmp.Or(task.Request.GPUMemMiB, deviceMiB*int64(cmp.Or(task.Request.Milli, 1000))/1000)
	}
	in := sizing.Input{Kind: kind, Files: files}
	if s.spec.FP8 {
		in.Options.WeightBits = 8
	}
	recipe = in.Choose(recipe, deviceMiB, maxGPUs)
	c := kind.Compose(recipe)
	s.spec.Engine, s.spec.Command = kind.Name, c.Args
	s.spec.Env = append(s.spec.Env, c.Env...)
	if recipe.GPUs > 1 && kind.Options(c.Args, nil).Devices == 0 { // The command has no GPU count, so put it in the spec.
		s.spec.GPUs = cmp.Or(s.spec.GPUs, strconv.Itoa(recipe.GPUs))
	}
}

// passShellEnv passes this shell's toolchain and Hugging Face variables to an engine that runs on this machine.
func (a *app) passShellEnv(host apitype.ModelHost, s *apitype.ModelSpec) {
	if s.Base != "" || s.Image != "" {
		return
	}
	name := func(entry string) string {
		variable, _, _ := strings.Cut(entry, "=")
		return variable
	}
	given := func(variable string) bool {
		return slices.ContainsFunc(slices.Concat(s.Env, s.Secrets), func(entry string) bool { return name(entry) == variable })
	}
	// A path with /snapshots/ is a model that has been downloaded already, and needs no token.
	if os.Getenv("HF_TOKEN") != "" &&
		!given("HF_TOKEN") &&
		!slices.ContainsFunc(s.Command, func(word string) bool { return strings.Contains(word, "/snapshots/") }) {
		fmt.Fprintln(a.Err, "note: your HF_TOKEN is not passed on. "+
			"If the engine needs it: gpupool secrets set HF_TOKEN --tenant models, and add --secret HF_TOKEN")
	}
	variables := slices.DeleteFunc(engine.ShellEnv(os.Environ()), func(entry string) bool {
		return given(name(entry)) || slices.Contains(host.Env, entry)
	})
	names := format.List(variables, ", ", name)
	switch {
	case len(variables) == 0:
	case isThisHost(host):
		s.Env = append(variables, s.Env...)
		fmt.Fprintln(a.Err, "note: its engine gets your", names)
	case names != "PATH": // PATH alone is not worth a note.
		fmt.Fprintf(a.Err, "note: its engine runs elsewhere, and does not get your %s: pass on what it needs with -e\n", names)
	}
}

// largestHostGPUs returns the size of the largest host of a pool, or of all pools if none is named.
func largestHostGPUs(ctx context.Context, api *client.Client, pool string) (gpus int, _ error) {
	hosts, err := client.All(api.Hosts(ctx))
	for _, h := range hosts {
		if pool == "" || h.Pool == pool {
			gpus = max(gpus, len(h.GPUs))
		}
	}
	return gpus, err
}
