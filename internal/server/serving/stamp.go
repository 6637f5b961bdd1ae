package serving

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
)

// stampTimeout bounds the wait for a file system that hangs.
const stampTimeout = 2 * time.Second

// stampFiles returns a digest of the names, sizes and modification times of a model's weights. It finds them in the
// command, so that scripts, containers and draft models count too, and at source, which may be "". It returns "" if
// there are none, or if ctx ends first.
func stampFiles(ctx context.Context, spec apitype.ModelSpec, source string) string {
	text := strings.Join(slices.Concat(spec.Command, spec.Volumes), " ")
	words := strings.FieldsFunc(text, func(r rune) bool { return strings.ContainsRune(" \n=:,;'\"", r) })
	result := make(chan string, 1)
	go func() {
		var stamps []string
		for _, path := range slices.Concat(words, spec.Command, []string{source, spec.Source}) {
			if path != "" && !filepath.IsAbs(path) {
				path = filepath.Join(spec.Dir, path)
			}
			if filepath.IsAbs(path) {
				stamps = append(stamps, stampsAt(path)...)
			}
		}
		if stamps == nil {
			result <- ""
			return
		}
		slices.Sort(stamps)
		result <- digest(slices.Compact(stamps))
	}()
	select {
	case stamp := <-result:
		return stamp
	case <-ctx.Done():
		return ""
	}
}

// stampsAt describes the weights at a path, with the configuration beside them. Other files, such as logs, change without
// changing the model.
func stampsAt(path string) (stamps []string) {
	files := []string{path}
	entries, _ := os.ReadDir(path) // It may be a file, or no path at all.
	for _, entry := range entries {
		files = append(files, filepath.Join(path, entry.Name()))
	}
	for _, file := range files {
		suffixes := strings.Fields(".safetensors .gguf .bin .pt .pth .onnx .jinja config.json tokenizer.json")
		if slices.ContainsFunc(suffixes, func(suffix string) bool { return strings.HasSuffix(file, suffix) }) {
			if info, err := os.Stat(file); err == nil {
				stamps = append(stamps, fmt.Sprintln(file, info.Size(), info.ModTime().UnixNano()))
			}
		}
	}
	return stamps
}
