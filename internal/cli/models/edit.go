package models

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/prepare"
)

// editCommand turns the flags, the image or the source of models set into a change of what the model's owner said.
func (a *app) editCommand(ctx context.Context, api *client.Client, before apitype.Model, u *apitype.ModelUpdate, from source) (err error) {
	old, given := *before.Definition, u.Spec.Command
	onlyFlags := strings.HasPrefix(cmp.Or(given...), "-")
	if old.IsSelector() && (len(given) > 0 || from != source{}) { // This refusal comes before any download.
		return cmdenv.Usagef("%s is a selector and has no engine of its own: change one of its targets (%s), or replace it with gpupool models add",
			old.Name, strings.Join(old.AllTargets(), ", "))
	}
	if old.IsRemote() && (len(given) > 0 || from != source{}) {
		return cmdenv.Usagef("%s is a remote model and has no engine here: replace it with gpupool models add", old.Name)
	}
	if old.Base != "" || len(given) > 0 && !onlyFlags && from == (source{}) { // A whole command stands for itself.
		return nil
	}
	kind := kindOf(before)
	if old.Source != "" && (onlyFlags || len(given) > 1) {
		old.Command = flagsToKeep(before)
	}
	if command := engine.WithImage(old.Command, u.Spec.Image); command != nil && old.Image == "" && u.Spec.Image != "" {
		old.Command, u.Spec.Image, u.Fields = command, "", append(u.Fields, "command")
	}
	switch {
	case from != source{}:
		from.engine = kind.Name
		return a.setSource(ctx, api, old, u, from)
	case !onlyFlags:
		u.Spec.Command = old.Command
	case old.Source != "":
		u.Spec.Command = kind.MergeFlags(old.Command, given)
	default:
		if u.Spec.Command, err = kind.WithFlags(old.Command, given); err != nil {
			return cmdenv.Usagef("model %s: %s", old.Name, err)
		}
	}
	return nil
}

// setSource completes an update for a model's new source. Its command is chosen for the settings that the model keeps,
// such as its pool and size.
func (a *app) setSource(ctx context.Context, api *client.Client, old apitype.ModelSpec, u *apitype.ModelUpdate, from source) error {
	next, _ := u.Apply(old) // modelUpdate names only known fields.
	a.PrintErrln("replaces:", cmp.Or(old.Source, format.List(old.Command, " ", shellWord)))
	if !slices.Contains(u.Fields, "engine") && (next.Image == old.Image || old.Source != "") {
		from.replaces = &old
		if old.SourcePath != "" {
			from.program = engine.Installed(next.Env...)[from.engine]
		}
	}
	kind, _ := engine.Find(from.engine)      // It is the name of a kind.
	if old.Source == "" && old.Image != "" { // Releases up to 0.6.0 stored the mount of its weights, which may be deleted next.
		weights := kind.Options(old.Command, old.Env).Source
		dir := prepare.MountedDir(weights, kind.GGUF)
		if !slices.ContainsFunc(old.Command, func(word string) bool { return word != weights && strings.Contains(word, dir+"/") }) {
			next.Volumes = slices.DeleteFunc(slices.Clone(next.Volumes), func(v string) bool { return v == dir+":ro" })
		}
	}
	err := a.resolveSource(ctx, api, &next, from)
	u.Fields = append(u.Fields, "engine", "env", "gpus", "volumes", "command")
	switch {
	case next.SourcePath != "":
		u.Fields = append(u.Fields, "source", "source_path")
	case next.Source != "":
		u.Fields = append(u.Fields, "source")
		if old.Source != "" {
			next.Command = kind.MergeFlags(old.Command, next.Command)
		}
	}
	u.Spec = next
	return err
}

// withWeights gives next, whose command has only flags, the command that the owner of old wrote, with other weights. It
// reports false if there is none, or if its options may not hold because the weights have another shape. A docker run
// line is always kept, since the host may have no engine.
func withWeights(next, old *apitype.ModelSpec, files modelfile.Info) bool {
	if old == nil || old.Source != "" {
		return false
	}
	kind, _ := engine.Find(cmp.Or(old.Engine, engine.Detect(old.Command))) // The server has checked it.
	command := kind.WithContainerWeights(old.Command, files.Path, func(path string) []string { return prepare.MountedDirs(path, kind.GGUF) })
	if command == nil {
		o := kind.Options(old.Command, old.Env)
		was, err := modelfile.Read(o.Source, o.Revision, append(os.Environ(), old.Env...))
		sameShape := was.Architecture == files.Architecture && was.Layers == files.Layers && was.Heads == files.Heads && was.Projector == files.Projector
		deleted := err != nil && filepath.IsAbs(o.Source) && kind.GGUF == (files.Format == modelfile.GGUF)
		i := slices.IndexFunc(old.Command, func(word string) bool { return word == o.Source || strings.HasSuffix(word, "="+o.Source) })
		if i < 0 || !sameShape && !deleted {
			return false
		}
		command = slices.Replace(slices.Clone(old.Command), i, i+1, strings.TrimSuffix(old.Command[i], o.Source)+files.Path)
	}
	command, err := kind.WithFlags(command, next.Command)
	if err != nil {
		return false
	}
	if next.Command = command; next.Image != "" {
		prepare.Mount(next, files)
	}
	return true
}
