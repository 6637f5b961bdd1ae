package serving

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/engine/wrapper"
	"github.com/gpupool/gpupool/internal/models/inspect"
)

// captured is what a revision keeps of its files. The JSON keys are persisted.
type captured struct {
	Stamps stamps `json:"stamps,omitzero"` // nil until its files have been looked at
	// Texts has its script and configuration files. Their contents are encrypted, because scripts export secrets.
	Texts []engine.Text `json:"texts,omitempty"`
	// Traced is its command, marked with the engine that its script ends in; see package wrapper.
	Traced []string `json:"traced,omitempty"`
}

// capture notes a candidate's files. It notes nothing if their file system does not respond in time.
func (s *Serving) capture(ctx context.Context, def *storedModel, timeout time.Duration) {
	def.captured = captured{}
	spec, env := def.withCommand(), s.engineEnv(*def)
	seesFiles := def.Base == "" && s.runsDirectlyOnServerHost(endpoint.Class{Image: def.Image})
	hasTexts, responds := within(ctx, timeout, func() bool { // Most models have none, and need no child process.
		if !seesFiles {
			return false
		}
		script, mayWrap := wrapper.Find(engine.WithoutScriptCall(spec.Command), cmp.Or(spec.Dir, "/"), env)
		return script != "" || mayWrap || engine.ConfigFiles(spec.Command, spec.Dir) != nil
	})
	if !responds {
		return
	}
	if hasTexts {
		s.captureSlots <- struct{}{}
		ctx, cancel := context.WithTimeout(ctx, filesTimeout)
		defer cancel()
		q := inspect.Request{User: s.Machine.userOf(def.User), Dir: def.Dir, Env: env, Command: spec.Command, Capture: true}
		q.Trace = def.Engine != "command" && def.Source == ""
		files, _ := q.Run(ctx, s.Machine.Executable) // checkPaths reports what its user cannot read.
		<-s.captureSlots
		def.Texts, def.Traced = files.Texts, files.Traced
		spec = def.withCommand()
	}
	if def.Stamps, responds = within(ctx, timeout, func() stamps { return stampPaths(ownPaths(spec)) }); !responds {
		def.Texts = nil
	}
	for i, t := range def.Texts {
		def.Stamps[t.Path], def.Texts[i].Content = digest(string(t.Content)), s.keys.seal(string(t.Content))
	}
}

// stampSnapshot notes which snapshot in Hugging Face's cache a command's model ID stands for.
func (c *captured) stampSnapshot(m *resolvedModel) {
	if id := m.options.Source; c.Stamps != nil && !filepath.IsAbs(id) && m.files.Path != "" && id != "" {
		c.Stamps = maps.Clone(c.Stamps)
		c.Stamps[id] = digest(m.files.Path)
	}
}

// openTexts decrypts a revision's texts. If the secret was lost, the engines read the files themselves.
func (s *Serving) openTexts(c captured) (texts []engine.Text) {
	for _, t := range c.Texts {
		if content := s.keys.open(t.Content); digest(content) == c.Stamps[t.Path] {
			t.Content = []byte(content)
			texts = append(texts, t)
		}
	}
	return texts
}

// adoptFiles adds the files that could not be seen when a revision was made, and reports whether there were any.
func (def *definition) adoptFiles(now definition) bool {
	if now.Stamps == nil || len(def.Stamps.changedIn(now.Stamps)) > 0 {
		return false
	}
	before := def.Stamps
	def.Stamps = maps.Clone(now.Stamps)
	maps.Copy(def.Stamps, before)
	if def.Texts == nil {
		def.Texts = now.Texts
	}
	return before == nil || len(def.Stamps) > len(before)
}

// filesID returns Files for a candidate. It is that of an earlier revision with the same command and files, whose
// engines may then stay.
func (def *definition) filesID(h history) string {
	edited := false
	for _, r := range slices.Backward(h) {
		old := r.Definition
		saysSame := old.Source == def.Source && slices.Equal(old.said().Command, def.said().Command)
		switch {
		case !saysSame && !slices.Equal(old.withCommand().Command, def.withCommand().Command):
		case len(old.Stamps.changedIn(def.Stamps)) > 0:
			edited = true
		case !edited || maps.Equal(old.Stamps, def.Stamps):
			return old.Files
		}
	}
	return digest(def.Stamps)
}

// editedTexts lists the kept files that are different now, or is nil.
func (c *captured) editedTexts(now stamps) (paths []string) {
	for _, t := range c.Texts {
		if slices.Contains(c.Stamps.changedIn(now), t.Path) {
			paths = append(paths, t.Path)
		}
	}
	return paths
}

// restamp looks at a revision's files again.
func (c *captured) restamp(ctx context.Context, timeout time.Duration) (stamps, bool) {
	paths := slices.Sorted(maps.Keys(c.Stamps))
	return within(ctx, timeout, func() stamps { return stampPaths(paths) })
}

// checkRestorable fails if a file of which the revision has no usable copy is gone or different. A revision that is
// served anyway may have different weights, since a return to it only drops a failed change. oldWorker is the task of a
// worker that would ignore the copies, or 0.
func (c *captured) checkRestorable(ctx context.Context, isServed bool, oldWorker uint64) error {
	now, responds := c.restamp(ctx, filesTimeout)
	if !responds {
		return errReading
	}
	for _, path := range slices.Sorted(maps.Keys(c.Stamps)) {
		switch {
		case !filepath.IsAbs(path):
		case slices.ContainsFunc(c.Texts, func(t engine.Text) bool { return t.Path == path }):
			if oldWorker != 0 && now[path] != c.Stamps[path] {
				return fmt.Errorf("%s has changed since then, and the worker in task %d is of an earlier release, which cannot run the kept copy: "+
					"restore the file, or replace that worker with gpupool gpus drain and uncordon", path, oldWorker)
			}
		case now[path] == "":
			return fmt.Errorf("%s is gone: restore it, or choose another revision from gpupool models history", path)
		case now[path] != c.Stamps[path] && !isServed:
			return fmt.Errorf("%s has changed since then: to serve it as it is now, name it in gpupool models set", path)
		}
	}
	return nil
}
