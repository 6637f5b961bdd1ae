package hub

import (
	"cmp"
	"fmt"
	"net/url"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/lazyregexp"
	"github.com/gpupool/gpupool/internal/site/program"
)

// Source names a model on the hub.
type Source struct {
	ID       string // OWNER/NAME
	Revision string // a branch, tag or commit; "" is main
	Variant  string // the quantisation or the path of a GGUF file, or ""
}

var (
	hubURLPrefix = lazyregexp.New(`^(hf://|(https?://)?(www\.)?(huggingface|hf)\.co/)`)
	// hubPath matches these forms. The numbers are its capture groups.
	//   - ID(1)/tree/REVISION(2)/FILE(3), also with blob, resolve or commit, and without the file
	//   - ID(1)/FILE.gguf(4)
	//   - ID(1)@REVISION(5):QUANTIZATION(6), where both tags are optional
	hubPath = lazyregexp.New(`^(\w[\w.-]*/\w[\w.-]*)` + // the ID, and then the rest of a URL, a file, or tags in either order
		`(?:/(?:tree|blob|resolve|commit)/(refs/pr/\d+|[\w.%-]+)(?:/([^?#]*?))?|/([^?#]+\.gguf)|(?:@([\w./-]+)|:([^?#@]+))*)/?(?:[?#].*)?$`)
)

// ParseSource reads OWNER/NAME[@REVISION][:QUANTIZATION], or the URL of a model or of one of its files.
func ParseSource(text string, env []string) (s Source, ok bool) {
	withoutHost := hubURLPrefix().ReplaceAllString(strings.TrimPrefix(text, endpointURL(env)+"/"), "")
	part := hubPath().FindStringSubmatch(withoutHost)
	if part == nil {
		return s, false
	}
	// Only one form has matched, so at most one group of each concatenation is not empty.
	revision, revisionErr := url.PathUnescape(part[2] + part[5])
	variant, variantErr := url.PathUnescape(part[3] + part[4] + part[6])
	// Ollama's tag :latest, and a link to any file of a checkpoint, both mean the model itself.
	if variant == "latest" || slices.Contains([]string{".safetensors", ".json", ".md"}, filepath.Ext(variant)) {
		variant = ""
	}
	// The revision becomes a path in the cache, so it must not contain "..".
	ok = revisionErr == nil && variantErr == nil && !strings.Contains(revision, "..")
	return Source{part[1], revision, variant}, ok
}

func endpointURL(env []string) string {
	return strings.TrimSuffix(cmp.Or(program.Getenv(env, "HF_ENDPOINT"), "https://huggingface.co"), "/")
}

// CheckSource validates the source of a model's definition, which may be "".
func CheckSource(text string) error {
	if _, ok := ParseSource(text, nil); ok || text == "" || filepath.IsAbs(text) {
		return nil
	}
	return fmt.Errorf("expected a Hugging Face ID such as Qwen/Qwen3-8B, its URL, or an absolute path, got %q", text)
}

// String returns the form that ParseSource reads.
func (s Source) String() string {
	text := s.ID
	if s.Revision != "" {
		text += "@" + s.Revision
	}
	if s.Variant != "" {
		text += ":" + strings.ReplaceAll(s.Variant, "%", "%25")
	}
	return text
}
