package worker

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"

	"github.com/gpupool/gpupool/internal/models/engine"
)

// keptFiles stands in for the files that were edited or removed after an engine's revision was made. The others are
// used where they are, because they may refer to their neighbours.
type keptFiles struct {
	script []engine.Text     // at most one
	copies map[string]string // the path of each configuration file's copy, by the word that names the original
	files  map[string]string // see engine.Command
}

func keepEdited(texts []engine.Text, dir string) keptFiles {
	k := keptFiles{copies: map[string]string{}, files: map[string]string{}}
	for i, t := range texts {
		switch now, err := os.ReadFile(t.Path); {
		case err == nil && bytes.Equal(now, t.Content):
		case t.IsScript:
			k.script = []engine.Text{t}
		default:
			name := fmt.Sprint("kept-", i, filepath.Ext(t.Path))
			k.files[name], k.copies[t.Word] = string(t.Content), filepath.Join(dir, name)
		}
	}
	return k
}

// withCopies makes a command read keptFiles.copies. A script may name an original relative to its present directory.
func withCopies(command []string, copies map[string]string) []string {
	here, _ := os.Getwd()            // Without it, no path is relative.
	for word, path := range copies { // map order is irrelevant: the words differ
		command = engine.ReplaceValue(command, word, path)
		if relative, err := filepath.Rel(here, word); err == nil {
			command = engine.ReplaceValue(engine.ReplaceValue(command, relative, path), "./"+relative, path)
		}
	}
	return command
}
