package inspect

import (
	"cmp"
	"os"
	"slices"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/engine/wrapper"
)

// MaxTextBytes bounds a file that is stored with each revision.
const MaxTextBytes = 64 << 10

// capture leaves out what it cannot read. The engine then reads the file itself, or says why it cannot.
func (q Request) capture() (f Files) {
	command, dir := engine.WithoutScriptCall(q.Command), cmp.Or(q.Dir, "/")
	script, mayWrap := wrapper.Find(command, dir, q.Env)
	if q.Trace && mayWrap {
		if marked, _ := wrapper.Trace(command, dir, q.Env); !slices.Equal(marked, command) {
			f.Traced, q.Command = marked, marked
		}
	}
	for _, t := range append(engine.ConfigFiles(q.Command, q.Dir), engine.Text{Path: script, IsScript: true}) {
		if info, err := os.Stat(t.Path); err == nil && info.Mode().IsRegular() && info.Size() <= MaxTextBytes {
			if t.Content, err = os.ReadFile(t.Path); err == nil {
				f.Texts = append(f.Texts, t)
			}
		}
	}
	return f
}
