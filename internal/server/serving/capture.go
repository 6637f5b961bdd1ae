package serving

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/engine/wrapper"
	"github.com/gpupool/gpupool/internal/models/inspect"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// capture notes a candidate's files. It notes nothing if their file system does not respond in time.
func (rs *resolver) capture(ctx context.Context, def *catalog.Model, timeout time.Duration) {
	def.Captured = catalog.Captured{}
	spec, env := def.WithCommand(), rs.engineEnv(*def)
	// A configured model is tried again for as long as it hangs, and each read below would keep a thread.
	if rs.prober.Hung(timeout, append(engine.Paths(spec.Command, spec.Dir), spec.Adapter, spec.SourcePath)...) != "" {
		return
	}
	seesFiles := def.HasEngines() && rs.server.SeesFilesOf(def.Image)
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
		rs.captureSlots <- struct{}{}
		ctx, cancel := context.WithTimeout(ctx, filesTimeout)
		defer cancel()
		q := inspect.Request{User: rs.Machine.userOf(def.User), Dir: def.Dir, Env: env, Command: spec.Command, Capture: true}
		q.Trace = def.Engine != "command" && def.Source == ""
		files, _ := q.Run(ctx, rs.Machine.Executable) // checkPaths reports what its user cannot read.
		<-rs.captureSlots
		def.Texts, def.Traced = files.Texts, files.Traced
		spec = def.WithCommand()
	}
	if def.Stamps, responds = within(ctx, timeout, func() catalog.Stamps { return stampPaths(ownPaths(spec)) }); !responds {
		def.Texts = nil
	}
	for i, t := range def.Texts {
		def.Stamps[t.Path], def.Texts[i].Content = catalog.Digest(string(t.Content)), rs.keys.seal(string(t.Content))
	}
}

// stampSnapshot notes which snapshot in Hugging Face's cache a command's model ID stands for.
func stampSnapshot(c *catalog.Captured, m *resolve.Model) {
	if id := m.Options.Source; c.Stamps != nil && !filepath.IsAbs(id) && m.Files.Path != "" && id != "" {
		c.Stamps = maps.Clone(c.Stamps)
		c.Stamps[id] = catalog.Digest(m.Files.Path)
	}
}

// openTexts decrypts a revision's texts. If the secret was lost, the engines read the files themselves.
func (c keyCipher) openTexts(captured catalog.Captured) (texts []engine.Text) {
	for _, t := range captured.Texts {
		if content := c.open(t.Content); catalog.Digest(content) == captured.Stamps[t.Path] {
			t.Content = []byte(content)
			texts = append(texts, t)
		}
	}
	return texts
}

// restamp looks at a revision's files again.
func restamp(ctx context.Context, c catalog.Captured, timeout time.Duration) (catalog.Stamps, bool) {
	paths := slices.Sorted(maps.Keys(c.Stamps))
	return within(ctx, timeout, func() catalog.Stamps { return stampPaths(paths) })
}

// checkRestorable fails if a file of which the revision has no usable copy is gone or different. A revision that is
// served anyway may have different weights, since a return to it only drops a failed change.
func checkRestorable(ctx context.Context, c catalog.Captured, isServed bool) error {
	now, responds := restamp(ctx, c, filesTimeout)
	if !responds {
		return resolve.ErrReading
	}
	for _, path := range slices.Sorted(maps.Keys(c.Stamps)) {
		switch {
		case !filepath.IsAbs(path):
		case slices.ContainsFunc(c.Texts, func(t engine.Text) bool { return t.Path == path }):
		case now[path] == "":
			return fmt.Errorf("%s is gone: restore it, or choose another revision from gpupool models history", path)
		case now[path] != c.Stamps[path] && !isServed:
			return fmt.Errorf("%s has changed since then: to serve it as it is now, name it in gpupool models set", path)
		}
	}
	return nil
}
