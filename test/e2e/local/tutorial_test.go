package local

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// TestTutorial runs the commands of docs/tutorial.md, on a server with its configuration and its GPUs.
func TestTutorial(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	hosttest.RequirePrograms(t, "curl")
	engine, _ := hosttest.LanguageModel(t)
	page, err := os.ReadFile("../../../docs/tutorial.md")
	harness.Must(t, err)
	server := regexp.MustCompile("(?s)```yaml\n(.*?)```.*gpupool serve --fake (\\S+) --config (\\S+)").FindStringSubmatch(string(page))
	if server == nil {
		t.Fatal("the tutorial starts no server")
	}
	home := t.TempDir()
	config := filepath.Join(home, server[3])
	harness.Must(t, os.WriteFile(config, []byte(server[1]), 0o600))
	harness.Must(t, os.Mkdir(filepath.Join(home, "bin"), 0o755))
	harness.Must(t, os.Symlink(filepath.Dir(engine), filepath.Join(home, "bin", "llamacpp")))
	for _, step := range followGuide(t, "docs/tutorial.md", harness.Serve(t, server[2], "--config", config), home) {
		t.Errorf("line %d failed: %s", step.line, step.command)
	}
}
